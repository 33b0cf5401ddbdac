//go:build race

package archiver

// With the race detector, the simulated month takes two minutes, so simulate only a week, which
// still covers every fault scenario. `make test-rounds` runs the whole month without the race
// detector.
func init() { monthPlan.days, monthPlan.createDay, monthPlan.deleteDay = 7, 1, 5 }
