// Package placement is the placement group of a kvd cluster (raft group 1), as every member carries
// it: the replicated record of members, shards, the revision window and the compaction revision,
// and the ownership of the group, whose owner is the sequencer.
//
//   - [Node] runs the life of the ownership: claim, wait out, serve, renew, release. It also makes
//     members join and leave the group, raises the cluster's level, and lets the scheduler look.
//   - [Machine] is the raft state machine: it keeps the state in a storage and shows views of it.
//   - Package clusterstate is the state itself, sequencer the decisions about revisions and each
//     member's client of them, scheduling and balance decide what the cluster does by itself. All
//     four are pure.
//
// # Where things are
//
// A Node is made of parts that share the member's replica (local.go) and name what else they need:
//
//   - claimant (tenure.go, handover.go): the ownership, from its claim to its hand-over.
//   - sequencing (sequencing.go): what the sequencer and its client need of raft and of the mesh.
//   - updater (update.go, removal.go, members.go): changes that members ask the owner for.
//   - groupKeeper (group.go): the group's raft membership.
//   - leaving (leave.go), leaderWatch (leader.go): who stops, and whether a leader is heard.
//   - raiser, scheduler, historyKeeper: the level, changes of replicas, the times of revisions.
//
// They sleep until the view changes, a connection is lost or the sequencer is asked. In a healthy
// cluster that is idle, only the sequencer wakes, once a minute, and members that do not vote.
//
// # What it promises
//
//  1. A successor of the sequencer begins exactly at the applied end of the window. An orderly
//     release first lowers that end to the next revision, so it skips none. An epoch that has
//     allotted nothing has an empty window, so losing it skips none either.
//  2. A change that returned is seen by every answer of the sequencer to a message sent after it.
//
// # What it must never do
//
//   - write to the placement group on a request's path, but for the first revision of an epoch,
//     which opens its window;
//   - let a clock other than the sequencer's own decide about a lease;
//   - hand out anything in an epoch after its release was proposed;
//   - call raft from inside the state machine.
//
// No lock is held while a frame is sent, a caller is answered or a subscriber is told. Views are
// read without a lock.
package placement
