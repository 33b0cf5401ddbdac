// Package simulation tests whole clusters under injected faults, in virtual time.
//
// One simulation run is called a round. A random seed determines the round's plan (plan.go): the
// cluster layout, and a random subset of the workloads, administrative operations and faults. Using
// a subset reaches states that a uniform mix of everything rarely reaches.
//
// A round consists of several episodes (episodes.go). An episode starts an operation, and injects
// one or two faults during a burst of requests. It then heals the faults, and checks that the
// cluster serves again. The round ends with the checks in checks.go. A separate kind of round
// (hosts.go) tests tenants while their hosts are added and removed. Directed scenarios
// (scenarios.go) have their own steps and checks, such as replacing every machine (replace.go).
//
// Every check must pass with any timing. A seed that fails therefore shows a bug in kvd or in the
// check, and is never retried.
//
// Package whole runs the simulated members. The command in the subdirectory "run" builds the test
// binary and runs it with each seed. docs/internals/testing.md explains the make targets.
package simulation
