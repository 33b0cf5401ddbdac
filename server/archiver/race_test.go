//go:build race

package archiver

// With the race detector, the simulated month takes two minutes. A week has each kind of day. make
// test-rounds runs the whole month without the race detector.
func init() { monthPlan.days, monthPlan.createDay, monthPlan.deleteDay = 7, 1, 5 }
