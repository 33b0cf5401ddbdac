package result

import "time"

// Prefix marks the line of the simulator's output that holds the Result as JSON.
const Prefix = "result: "

// LimitPrefix is the prefix of the environment variables that lower kvd's built-in limits for a
// simulation.
const LimitPrefix = "KVD_SIM_LIMIT_"

// Result is the outcome of one simulation, which runs one seed.
type Result struct {
	// Failure is empty if all checks passed.
	Failure string
	// Virtual is the virtual time that the run took.
	Virtual time.Duration
	// Hash is a hash of the goroutine schedule and of all bytes sent. Two runs of the same seed
	// must have the same hash.
	Hash string
	// Counts has the number of faults, requests and so on, by name.
	Counts map[string]int
}
