// Package forcenew rewrites the data of surviving members after a permanent loss of quorum. It has
// two entry points, which share the survey of the stores and logs and the audit of transactions.
//
// # kvctl recover
//
// Package recovery pauses all survivors and makes them agree. This package provides the steps:
//
//  1. [Disk.Survey] describes each replica as if it had applied its whole log, committed or not.
//  2. [NewPlan] picks the best replica of each Raft group (group.go), and covers the key space with
//     the newest data of each key (ranges.go).
//  3. [Disk.Build] creates the stores of the new shards next to the old ones.
//  4. [Disk.Install] moves them into place, and installs the new cluster state as a Raft snapshot.
//
// A shard continues unchanged if it has a quorum, agrees with the cluster state, and has no split
// or merge in progress. Its owner then removes the lost replicas. Any other range becomes a new
// shard with one replica, which starts from a copy of the best store like a restored shard. So one
// rule covers lagging logs, learners, and splits and merges that only some logs know of. The plan
// uses no new Raft command or stored field, so it needs no compatibility level.
//
// Invariants:
//
//  1. A range is reported as intact only if its data has every committed entry, and no other shard
//     can have served its keys since. Otherwise it has its writes up to the reported revision.
//  2. All survivors install the same state at the same index and term, which are above those of
//     every surviving log. The state lists the lost members as removed, so peers reject them.
//  3. A new shard has an ID and a generation that no surviving store or log has used.
//  4. If anything may be lost, the cluster continues above every revision that was assigned, is
//     compacted there, and starts a new timeline of its backup.
//  5. Undecided transactions and their records move to the new shard, which resolves them as usual.
//     Those that end up partly applied are reported, and are never rolled back automatically.
//  6. An old store is deleted only by the shard manager, once the new state has a quorum.
//
// # --force-new-cluster
//
// [Run] makes this member the only member of its cluster. It needs no peer, and runs before Raft
// starts:
//
//  1. It computes the cluster state at the end of the placement group's log, without changing
//     anything.
//  2. It checks that every shard has a local replica with data, and that no other member responds.
//     Otherwise it fails, and nothing has changed.
//  3. It appends to the Raft logs of these replicas in one synced write: the removal of all other
//     replicas and, in the placement group, the command that leaves only this member. Further
//     commands raise the revision and compact there, so that watches which resume fail. The write
//     includes the tenants whose data is complete on this host. After a crash, either the whole
//     write or none of it is on disk.
//
// A normal crash recovery follows. The logs are replayed, including the entries that now count as
// committed. New shard owners wait until their predecessors' read leases have expired. Each pending
// cross-shard transaction is resolved from the record in its anchor, the shard that stores its
// outcome. If that will leave a transaction partly applied, Run omits the compaction and logs the
// revision to roll back to.
package forcenew
