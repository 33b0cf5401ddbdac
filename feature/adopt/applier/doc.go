// Package applier is the child process of etcddir.Replay. It applies log entries to a copy of
// etcd's database with etcd's own packages, because the log also holds requests that were denied or
// failed, and only etcd's rules tell which.
//
// The result has the same keys, leases and readable history as etcd's. etcd's store sees only the
// keys in the requests' [etcddir.Scope], but no other key can change a request's effect.
//
// Those packages panic on invalid input, map the file into memory and register global metrics. They
// must never run in a member's process, and no library of kvd may import this package.
package applier
