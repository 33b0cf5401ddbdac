// Package manager keeps this member's replicas in line with the placement group's descriptors. It
// is the only code that starts, splits and stops replicas, and that creates the initial store (the
// seed) of a split's child. It runs one step per shard at a time.
//
// Each decision is a pure function ([decide]) of the descriptors and the local state. A loop
// carries out the decision and decides again whenever anything changes. After a failed step it also
// decides again, so work resumes after a crash at any point.
//
// [Manager] runs that loop, starts and stops replicas, and moves ownership. [splitter], [merger]
// and [repairer] each have their own state and lock. They share the table of running replicas, and
// a [runner] for their goroutines.
//
// # Splits
//
//  1. Split asks the placement group to reserve the child (BeginSplit), then has the parent's owner
//     log the split. If the split was not logged, it calls AbortSplit.
//  2. Each member whose replica of the parent shows the child as pending builds the child's seed
//     from the keys that the parent has stopped serving (the frozen span) and confirms it
//     (ConfirmSeed).
//  3. The entry that completes a majority of confirmations makes the child live and shrinks the
//     parent in the range map. Every member then starts the child's raft group. The member that
//     owns the parent campaigns at once, to avoid waiting for an election timeout.
//  4. Once every replica of the child has a seed, the parent's owner logs SplitDone, which drops
//     the frozen span.
//
// The child's keys are unavailable from the split's log entry until the child has its first owner.
// To keep that period short, memtables are flushed before any latch is taken, nothing is synced
// until the seed's directory is complete, the store is opened in advance, and compactions of both
// shards are delayed by one second.
//
// # Rebuilds
//
// A replica that has diverged is rebuilt on the same member. It gives up ownership of the shard
// and, once a majority of the other replicas has caught up, is removed from the raft group. The
// placement group lists a new replica on the same member in its place. That replica joins like any
// other after the member has deleted the old one. Package placement describes the phases.
//
// A replica whose store is corrupt is replaced in the same way, automatically (damage.go).
//
// # Invariants
//
//   - A seed is built, or a replica is started for the first time, only after a linearizable read
//     of the placement group shows the replica ID in the shard's current descriptor, and never if
//     the member has a marker file that shows that this replica ID was started or removed before.
//     So a parent's store that a crash rewound to before SplitDone cannot bring back a child that
//     has moved away.
//   - A replica that is marked as started but has lost its raft log is not started again, because
//     it may have voted and acknowledged entries.
//   - A first start uses the shard's initial replica list, however late it happens.
//   - A reserved child is aborted only by a serving owner of the parent, in an epoch in which the
//     split was not proposed. At that point no Split entry of an earlier epoch can still apply. The
//     owner confirms its epoch with a quorum after it has seen the reservation.
//   - A split never takes over a reservation that was made before it began, and is logged only in
//     the epoch in which it began. So a delayed AbortSplit cannot remove the child of a logged
//     split.
//
// # Merges
//
// merge.go drives the steps, and [shardstate.MergeState] lists their order and invariants.
//
//   - The owners exchange no messages. Both shards are on the same members, so each owner observes
//     the other shard through its local replica, which may lag but is never wrong. If necessary,
//     the right shard's replicas are moved first.
//   - Most data is copied before the right shard stops serving (the freeze). The data is copied in
//     passes, and each pass copies the events since the previous pass. If a compaction has removed
//     events that a pass needs, the copy restarts.
//   - A complete (sealed) copy is never replaced. The right shard does not change between Freeze
//     and Unfreeze, so all sealed copies of an attempt are equivalent.
//   - The left owner starts a new epoch after Absorb, without waiting, so that it keeps no
//     in-memory state that was built for the old range.
//   - Cross-shard transactions are finished before the freeze. So a frozen shard has decided no
//     commit that another shard has yet to learn of. Queries for the outcome of a transaction with
//     a failed coordinator wait until the merge ends. The merge in turn waits for the left shard,
//     so the left shard aborts such transactions once the right shard has given up its keys
//     (Surrender).
//   - The remaining time of leases is logged before the shard stops, so leases may live slightly
//     longer.
//
// The copy goes through the log because ingested tables could not be committed in one batch with
// the applied index. Each log keeps its own owner because Raft followers cannot propose.
package manager
