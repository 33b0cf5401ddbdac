// Package result defines the outcome of one simulation. The simulator's test binary prints it, and
// the command in tests/simulation/run reads it. It is a separate package so that this command does
// not have to link kvd's server code.
package result
