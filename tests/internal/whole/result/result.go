package result

import "time"

// Prefix begins the line of output that has the Result as JSON.
const Prefix = "result: "

// LimitPrefix begins the names of the environment variables that shrink kvd's limits in a run.
const LimitPrefix = "KVD_SIM_LIMIT_"

// Result is the outcome of one seed.
type Result struct {
	// Failure is empty if all checks passed.
	Failure string
	// Virtual is the virtual time that the run took.
	Virtual time.Duration
	// Hash covers the order of goroutines and all bytes sent. It is equal for equal runs.
	Hash string
	// Counts has the number of faults, requests and so on, by name.
	Counts map[string]int
}
