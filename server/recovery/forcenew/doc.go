// Package forcenew plans and carries out the recovery from a permanent loss of quorum. For kvctl
// recover, package recovery pauses all survivors and makes them agree. For --force-new-cluster,
// [Force] takes the same steps before Raft starts, with this member as the only survivor.
//
//  1. [Disk.Survey] describes each replica as if it had applied its whole log, committed or not.
//  2. [NewPlan] picks the best replica of each Raft group (group.go), and covers the key space with
//     the newest data of each key (ranges.go).
//  3. [Plan.Audit] verifies those replicas, decides the undecided commits, and rehearses the revert
//     of the partial ones (audit.go, trace.go).
//  4. [Disk.Build] creates the stores of the new shards next to the old ones.
//  5. [Disk.Install] moves them into place, and installs the new cluster state as a Raft snapshot.
//
// A shard continues unchanged if it has a quorum, agrees with the cluster state, has no split or
// merge in progress, and has nothing to revert. Its owner then removes the lost replicas. Any other
// range becomes a new shard with one replica, which starts from a copy of the best store like a
// restored shard. So one rule covers lagging logs, learners, and splits and merges that only some
// logs know of. The plan uses no Raft command, so it works at every compatibility level.
//
// # Invariants
//
//  1. A range is reported as intact only if its data has every committed entry, and no other shard
//     can have served its keys since. Otherwise it has its writes up to the reported revision.
//  2. All survivors install the same state at the same index and term, which are above those of
//     every surviving log. The state lists the lost members as removed, so peers reject them.
//  3. A new shard has an ID and a generation that no surviving store or log has used.
//  4. If anything may be lost, the cluster continues above every revision that was assigned, and
//     starts a new timeline of its backup. It is compacted there, unless --bump-revision is 0.
//  5. A commit that is known to have succeeded is applied wherever its part has survived. If a
//     range lacks its part, the other parts are reverted at a new revision. The reverts are in the
//     new stores before any replica starts, so no client can read a state between the two. The
//     parts in a range without any replica are the exception: they are given up with that range.
//  6. The revert is exact if every commit that a range may lack is known, and no other write has
//     changed a reverted key since. Otherwise the plan says so, and needs the operator's choice.
//  7. A new shard is built from a corrupt replica only if no intact one is left.
//  8. An old store is deleted only once the new shards of its keys have all their replicas. Until
//     then a further recovery can use it, and repeats the reverts that it has missed.
//
// # Volume snapshots
//
// Members that were restored from different times must not run Raft together (see package lineage).
// Each log is still a state that its replica once had, so the plan applies to them if no group
// counts as having a quorum. The [RestoredFile] keeps them paused until then.
package forcenew
