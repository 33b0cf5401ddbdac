// Package multiraft runs the raft groups of a member. It is the only package that depends on
// Dragonboat, and it hides Dragonboat's log store, transport, crash policy and pitfalls from the
// rest of kvd.
//
// It owns the raft logs (one log store for all groups, in package logstore), the raft transport
// between members (over package peer), the replica lifecycle, and the translation of Dragonboat's
// results.
//
// # Guarantees
//
//   - Propose distinguishes "not appended, nothing happened" from "outcome unknown", and appends
//     only on the raft leader.
//   - ReadIndex returns once the local state machine has applied everything that was committed at
//     the time of the call.
//   - Leader events arrive in order, may skip to the latest state, and never block raft.
//   - StopReplica returns after the state machine is closed. Any other replica of the shard may
//     then start.
//   - Bytes from other members are validated before raft sees them. Messages of a given replica are
//     accepted from one member only.
//   - The directory may be moved and opened under another host name, but only by the same member of
//     the same cluster, with the same format.
//   - A raft log that is lost, older than the applied state, corrupt, or belongs to another member
//     is not used. See ErrLogLost and ErrLogCorrupt.
//   - A full disk delays snapshots and never causes a panic. See type retryingFS.
//
// # Invariants
//
//   - A replica ID that was removed never starts on this member again.
//   - An error from a state machine terminates the process, after Config.OnFatal is called. The
//     replica must not continue, and Dragonboat would stop the process anyway. The exception is
//     ErrFailed, which stops only the replica. See StateMachine.
//   - At most one replica of a shard exists on this member at any time. A replica exists until its
//     state machine is closed.
//
// # Changes to raft's behavior
//
//   - Package filter has the ordered list of everything that drops, adds or changes raft
//     messages between members, with the reasons.
//   - Package quiesce has the state machine that gives idle tenants, and active tenants on
//     an overloaded host, fewer ticks. clock.go delivers the ticks.
//   - When a leader's process exits, its groups elect a new leader immediately (failover.go). A new
//     group and a restarted tenant do not wait for a timeout either (campaign.go).
//   - When a leader's member goes silent, its groups elect a new leader after exactly one election
//     timeout (failover.go), over connections that are already open (neighbors.go).
//   - A leader never waits for its slowest follower. A member with a slow disk limits its own
//     memory by dropping entries, which the leader sends again later (filter.Backlog).
//   - A snapshot is recorded only after the batch of entries in which it began (logdb.go).
//
// # Replica copies
//
// A replica that needs entries which the leader's log no longer has gets a copy of the state. A
// shard is copied as files (package internal/transfer):
//
//  1. The leader begins a checkpoint. The Raft snapshot holds only a reference to it.
//  2. The transport holds the snapshot back, completes the checkpoint while the leader continues to
//     apply entries, and offers the files (copy_send.go).
//  3. The receiver fetches the files, and only then passes the snapshot to Raft (copy_receive.go).
//     So Raft never acknowledges data that is not durable, and installing never needs the network.
//
// Other state is streamed within the snapshot (snapshot.go). Either way, the leader keeps its log
// until the receiver has caught up, is gone or stalls, or the disk runs low (copy_hold.go).
//
// # What it must never do
//
// It must never retry a proposal, interpret commands, or be called from inside a state machine.
//
// # Storage
//
// Each proposal costs one sync on each replica, because package logstore does not sync an update
// that only advances the commit index. Code that uses Dragonboat's internals is in package inside.
// Options that can never change are recorded in raft.json.
package multiraft
