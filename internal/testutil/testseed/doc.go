// Package testseed gives a random test a new seed on each run, and logs it. To repeat a run, set
// the environment variable KVD_SEED to the logged value. A seed repeats the test's random choices,
// but not the order in which goroutines run.
//
// Tests with a fixed seed, and property tests that draw all values from rapid, do not need it.
package testseed
