// Package testutil gives a random test a new seed on each run, and logs it. To repeat a run, set
// the environment variable KVD_SEED to the logged value. A seed repeats the test's random choices,
// but not the order in which goroutines run.
//
// Tests with a fixed seed, and property tests that draw all values from rapid, do not need it.
//
// # MERGED internal testutil loopback
//
// Package loopback reserves loopback ports for tests whose members stop and restart on the same
// port. A port that is merely found free and then released can be taken at any moment, most often
// by an outgoing connection.
//
// # MERGED internal testutil testcert
//
// Package testcert creates X.509 certificates in memory for unit tests. Only tests may import it.
// The certificates are valid for one hour before and after their creation.
//
// # MERGED internal testutil testconn
//
// Package testconn fakes the gRPC connection to another member, so that a unit test can respond to
// unary calls with a function. Only tests may import it.
//
// # MERGED placement clustertest
//
// Package clustertest builds descriptions of small clusters for tests. Only tests may use it. It
// must not import package clusterstate, because that package's own tests use it.
package testutil
