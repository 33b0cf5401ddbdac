//go:build race

package logstore

import "flag"

// With the race detector the rounds of these tests take minutes. They have all of them without it
// (make test-long), and these unless the command line says otherwise.
func init() {
	crashSeeds = []uint64{1}
	if err := flag.Set("rapid.checks", "15"); err != nil {
		panic(err)
	}
}
