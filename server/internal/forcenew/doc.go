// Package forcenew implements --force-new-cluster, which makes this member the only member of its
// cluster. It runs before Raft starts:
//
//  1. It computes the cluster state at the end of the placement group's log, without changing
//     anything.
//  2. It checks that every shard has a local replica with data, and that no other member responds.
//     Otherwise it fails, and nothing has changed.
//  3. It appends to the Raft logs of these replicas in one synced write: the removal of all other
//     replicas and, in the placement group, the command that leaves only this member. The write
//     includes the tenants whose data is complete on this host. After a crash, either the whole
//     write or none of it is on disk.
//
// A normal crash recovery follows. The logs are replayed, including the entries that now count as
// committed. New owners wait until their predecessors' read leases have expired. Each pending
// cross-shard transaction is resolved from the record in its anchor, the shard that stores its
// outcome. If that will leave a transaction partly applied, Run logs the revision to roll back to.
package forcenew
