//go:build race

package logstore

import "flag"

// These tests take minutes with the race detector, so use fewer rounds by default. make
// test-rounds runs all rounds without the race detector.
func init() {
	crashSeeds, damageSeeds = []uint64{1}, 2
	if err := flag.Set("rapid.checks", "15"); err != nil {
		panic(err)
	}
}
