//go:build race

package mvcc

import "flag"

// The race detector also enables Pebble's invariant checks, and 100 rounds of the model tests then
// take ten minutes. Use fewer rounds by default. make test-rounds runs all rounds without the race
// detector.
func init() {
	if err := flag.Set("rapid.checks", "2"); err != nil {
		panic(err)
	}
}
