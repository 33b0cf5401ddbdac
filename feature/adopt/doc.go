// Package adopt converts one member's data directory before the member starts. It carries out the
// decisions of package plan.
//
// Until the store is built, the peer port speaks HTTP with etcd's TLS settings and serves the
// member's report and the snapshot file. Like etcd and kvd, it trusts every host that can connect.
// The metrics ports serve the health probes, and the client port stays closed.
//
// Package etcddir reads etcd's files, package applier replays its log, and package files changes
// the data directory. The commands are in cmd/kvctl/migratecmd.
package adopt
