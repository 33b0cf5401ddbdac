// Package main runs etcd's own black-box tests against kvd.
//
// The tests are in the package tests/common of etcd's module go.etcd.io/etcd/tests/v3, and are
// built with the tag e2e. They start the program named etcd in a given directory and drive it with
// etcdctl, without any knowledge of kvd. This program fills that directory (etcd is a link to kvd;
// etcdctl and etcdutl are built from their modules), runs the tests in one of the modes below, and
// compares the failures with the list in expected.txt.
//
//   - one: every cluster has one shard, as kvd starts by default.
//   - split: every cluster starts out split at keys that the tests use, so that their transactions,
//     ranges, deletions and watches span several shards.
//   - tenant: a tenant serves the client URLs, next to others that are noisy, corrupted or
//     deleted. In this mode etcd is tests/tenantetcd, which starts kvd.
//
// The run succeeds only if the list is exactly right. It fails if an unlisted test fails, if a
// listed test passes, if an unlisted test is skipped for a reason that does not also apply to etcd,
// or if a test never ran.
//
// Each test runs once. Many of etcd's tests give up after ten seconds, so run them on a machine
// that is not busy with other work.
//
// Apart from the mode, this program must never change the conditions of a test. In particular, it
// must not extend timeouts or edit the tests.
package main
