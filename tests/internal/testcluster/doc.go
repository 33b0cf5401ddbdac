// Package testcluster is how a Go test runs real members. It finds or builds the binaries, starts
// a cluster and clients that end with the test, waits for conditions, and prints the members' logs
// if the test fails.
//
//	c := testcluster.Start(t, cluster.Options{Members: 3})
//	_, err := testcluster.Client(t, c).Put(testcluster.Context(t), "key", "value")
//
// Its functions fail the test on an error, so call them only from the test's goroutine.
package testcluster
