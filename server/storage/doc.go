// Package storage measures a cluster's data on this member, enforces its quota, and reclaims disk
// space. It discards history before history would cause the NOSPACE alarm.
//
// Sizes are those of the local replicas. The revision, the Raft index and the number of keys that
// clients see cover all shards (report.go).
//
// Defragmentation also erases discarded history (erasure.go). Once the member has logged "erased
// discarded history", no value that was deleted or overwritten at or before that revision remains
// in its shards' files, except in files that a running read still has open. The same holds for the
// Raft log. All clusters of a member share the log's files, and only the host cluster rewrites
// them.
package storage
