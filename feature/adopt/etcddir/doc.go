// Package etcddir reads the data directory of one member of etcd 3.4 to 3.7. It locks the
// directory, describes it, and turns it into a snapshot file. It never writes to etcd's files.
//
// # What a directory holds
//
//	snap/db         the database, which lags behind the log by up to one batch of writes
//	snap/*.snap     the v2 store at a Raft snapshot; up to etcd 3.5, it is the record of the members
//	snap/*.snap.db  a database from the leader, which a crash may have kept from replacing snap/db
//	wal/*.wal       the Raft log, unless --wal-dir names another place
//
// # Guarantees
//
//   - [Replay] applies every entry of the log, as etcd would if it elected this member. It does not
//     stop at the commit index, because etcd acknowledges a write before it stores that index.
//   - A log that does not continue the database without a gap is an error.
//   - A log with records after an unreadable part is never replayed, although etcd would discard
//     those records and start.
//   - No content of the files makes the calling process panic. etcd's storage packages trust their
//     input, so they run in a child process (package applier), on a copy of the validated database.
//     If no other member needs that copy, it has only the rows in the log's [Scope].
//   - [Inspect] applies the checks of the restore that builds kvd's stores, and estimates their
//     size. So a directory without obstacles can be built.
package etcddir
