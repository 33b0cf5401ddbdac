// Package probe inspects a running cluster for the test suites: it polls for conditions, compares
// the members' hashes and reads metrics. It returns errors, so that programs can use it as well as
// tests, and it never changes the stored data.
package probe
