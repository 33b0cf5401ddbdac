// Package forcenew implements --force-new-cluster, which makes this member the only member of its
// cluster. It runs before Raft starts:
//
//  1. It computes the cluster state at the end of the placement group's log, without changing
//     anything.
//  2. It checks that every shard has a local replica with data, and that no other member responds.
//     Otherwise it fails, and nothing has changed.
//  3. It appends to the Raft logs of these replicas in one synced write: the removal of all other
//     replicas and, in the placement group, the command that leaves only this member. The write
//     includes the tenants whose data is complete on this host. A crash leaves all or none of it.
//
// A normal crash recovery follows. The logs are replayed, including the entries that now count as
// committed. New owners wait out their predecessors' leases, and pending transactions are resolved
// from their anchor records. If that will leave a cross-shard transaction partly applied, Run logs
// the revision to return to.
package forcenew
