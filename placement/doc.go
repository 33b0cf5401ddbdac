// Package placement runs the placement group (raft group 1), of which every member has a replica.
// The group replicates the list of members, the shard descriptors, the revision window (the
// revisions that are reserved for assignment) and the compaction revision. The group's owner is the
// sequencer.
//
//   - [Node] runs the ownership lifecycle: it claims the group, waits for the previous owner's
//     lease to expire, serves, renews its lease and releases the group. It also adds and removes
//     members, raises the cluster compatibility level, and runs the scheduler.
//   - [Machine] is the raft state machine. It persists the state and publishes immutable snapshots
//     (views) of it.
//   - Package clusterstate is the state itself. Package sequencer assigns revisions and contains
//     each member's sequencer client. Packages scheduler and balance decide the cluster's
//     automatic operations. All four are pure.
//
// # Code layout
//
// A Node consists of components that share the member's replica (local.go) and declare their other
// dependencies:
//
//   - claimant (claim.go, handover.go): acquires the ownership and hands it over.
//   - sequencing (sequencing.go): connects the sequencer and its client to raft and to the other
//     members.
//   - updater (update.go, removal.go, members.go): handles the changes that members request from
//     the owner.
//   - groupKeeper (group.go, extra_voters.go): maintains the group's raft membership.
//   - leaving (leave.go) and leaderWatch (leader.go): track which members are shutting down, and
//     whether the leader is reachable.
//   - raiser, schedulerLoop and historyKeeper: raise the compatibility level (level_raise.go,
//     barrier.go), start replica changes, and record revision timestamps.
//
// These components sleep until the view changes, a connection is lost or the sequencer gets a
// request. In a healthy, idle cluster only the sequencer (once a minute) and non-voting members
// wake up.
//
// # Guarantees
//
//  1. A new sequencer starts exactly at the applied end of the revision window. A graceful release
//     first lowers that end to the next revision, so no revision is skipped. A sequencer that has
//     assigned no revision has an empty window, so its failure skips no revision either.
//  2. Once a change has returned, it is reflected in the sequencer's response to every message sent
//     afterward.
//
// # What it must never do
//
//   - Write to the placement group on the path of a request, except for the first revision of an
//     epoch, which opens the epoch's window.
//   - Use any clock other than the sequencer's own to decide whether a lease is valid.
//   - Assign a revision in an epoch after the release of that epoch was proposed.
//   - Call raft from inside the state machine.
//
// No lock is held while sending a frame, responding to a caller or notifying a subscriber. Views
// are read without a lock.
package placement
