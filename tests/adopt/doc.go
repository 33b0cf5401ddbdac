// Package adopt tests the in-place conversion with real etcd 3.4 to 3.7. It compares the converted
// cluster with an etcd that was restarted on copies of the same directories.
//
// Run it with make test-adopt. The tests are skipped unless KVD_TEST_ETCDS names the directory that
// make etcds fills.
package adopt
