// Package placement runs the placement group (raft group 1), of which every member has a replica.
// The group replicates the list of members, the shard descriptors, the revision window and the
// compaction revision. Its owner is the sequencer.
//
//   - [Node] runs the ownership lifecycle: claim, wait out the predecessor, serve, renew, release.
//     It also adds members to the group and removes them, raises the cluster compatibility level,
//     and runs the scheduler.
//   - [Machine] is the raft state machine. It persists the state and publishes views of it.
//   - Package clusterstate is the state itself. Package sequencer assigns revisions and contains
//     each member's sequencer client. Packages scheduling and balance decide the cluster's
//     automatic operations. All four are pure.
//
// # Code layout
//
// A Node consists of components that share the member's replica (local.go) and declare their other
// dependencies:
//
//   - claimant (claim.go, handover.go): the ownership, from claim to handover.
//   - sequencing (sequencing.go): connects the sequencer and its client to raft and the mesh.
//   - updater (update.go, removal.go, members.go): changes that members request from the owner.
//   - groupKeeper (group.go): the group's raft membership.
//   - leaving (leave.go) and leaderWatch (leader.go): which members are shutting down, and whether
//     the leader is reachable.
//   - raiser, scheduler and historyKeeper: the level, replica changes, and revision timestamps.
//
// These components sleep until the view changes, a connection is lost or the sequencer gets a
// request. In a healthy, idle cluster only the sequencer (once a minute) and non-voting members
// wake up.
//
// # Guarantees
//
//  1. A new sequencer starts exactly at the applied end of the revision window. A graceful release
//     first lowers that end to the next revision, so no revision is skipped. An epoch that has
//     assigned no revision has an empty window, so losing it skips none either.
//  2. Once a change has returned, it is reflected in the sequencer's response to every message sent
//     afterward.
//
// # What it must never do
//
//   - Write to the placement group on the path of a request, except for the first revision of an
//     epoch, which opens the epoch's window.
//   - Let any clock but the sequencer's own decide about a lease.
//   - Assign anything in an epoch after its release was proposed.
//   - Call raft from inside the state machine.
//
// No lock is held while sending a frame, responding to a caller or notifying a subscriber. Views
// are read without a lock.
package placement
