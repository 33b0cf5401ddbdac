// Package shard implements one raft group of kvd. It contains the deterministic state machine that
// runs on every replica, and the runtime on the owning replica that evaluates writes, assigns their
// revisions and serves linearizable reads.
//
// # What it owns
//
//   - [Replica] is one member's copy of the shard. It implements multiraft.StateMachine and applies
//     the log to one mvcc.Store. [Replica.Do] serves requests while this process owns the shard.
//   - Subpackages: shardstate (the replicated state and its checks; pure), ownership (the rules for
//     claims and read leases; pure), command (the encoding of a batch of writes), latch (ordering
//     of requests that touch the same keys), eval (the semantics of etcd's requests; pure), manager
//     (the replicas of a member) and pipeline (how writes get revisions and reach the log).
//
// File names share a prefix per topic: txn (cross-shard transactions), merge, lease (keys and
// records of client leases; package lessor runs their timers), read (reads and the read lease) and
// write.
//
// # How it works
//
// The log decides everything that replicas must agree on. One pure check (shardstate.State) accepts
// or rejects each command, with the same result on every replica. A failure after that check stops
// the process, or only the replica if its store is corrupt. See type machine.
//
// Applying a Claim creates a tenure: the owner's runtime for one epoch, which holds all state that
// ends with the epoch. driver.go decides which replica claims and when. [Replica.Do] passes a
// request to the tenure, and tenure.do dispatches it:
//
//   - A write acquires its latches and is evaluated (write.go). It waits in the pipeline until the
//     member's committer gets a revision for it from the sequencer and proposes it, together with
//     the writes of other shards. No other code gets revisions for writes or proposes them. The
//     local apply sends the response (machine.go). A standby's writes (standby.go) take the same
//     path.
//   - A linearizable read follows the steps of type read, whose comment also explains why one
//     reading of the sequencer's clock is enough. [Replica.Resolve] does the same for the whole
//     shard.
//   - A step of a cross-shard transaction goes to package txn (txn.go).
//
// keycache.Heads and keycache.Snapshots cache what single-key writes and reads need from the store.
// A request that needs more continues on [Workers]. A write requests its latches before that, so
// conflicting writes keep their order of arrival.
//
// When a tenure ends, the log decides the outcome of the writes still in flight (succession.go).
// Splits are in split.go, key_sample.go finds split keys, and merges are in the files named after
// them. The rules for both logs of a merge are in shardstate/merge.go.
//
// # Guarantees
//
//   - Writes apply at most once and in strictly increasing revision order, no matter which replicas
//     believe that they are the owner or the leader.
//   - An acknowledged write is durable on a majority. It is also applied locally, or it is a
//     parallel commit for which linearizable reads wait. A write that failed with any error other
//     than *AmbiguousError did not take effect.
//   - A linearizable read returns exactly the state at its revision. That revision is at least the
//     revision of every request that finished before the read began.
//   - Requests are bounded in number and size. Excess requests are rejected with etcd's "too many
//     requests".
//
// # What it must never do
//
//   - Call the raft group from apply.
//   - Use a clock, randomness or map iteration order in apply.
//   - Rely on the owner's own clock for correctness. Timers only decide when to retry.
//   - Propose a write in an epoch other than the one it was evaluated in, unless the new epoch
//     directly follows that one.
//   - Block the caller of Do or the apply goroutine. Unless Request.Inline is set, that includes
//     reading the store on the caller's goroutine.
//
// # Lock order
//
// tenure.freezing comes first, then pipeline.turn (the committer may hold several). A slot of
// keycache.Snapshots comes before the store. The other locks (driver.mu, pipeline.mu,
// latch.Manager, readLease.mu, readings.mu, the stripes of Heads, committer.mu, Workers) are never
// held together, with two exceptions: Workers may be entered while holding pipeline.mu, and
// pipeline.mu may be taken while holding committer.mu. No callback (Request.Done, latch.Waiter,
// Sink) runs under a lock.
//
// # How the invariants are checked
//
// invariants.go asserts the revision order, the rules of ownership and merges, that writes hold
// their latches, and that a read returns nothing newer than its revision. The other guarantees
// involve several members or clients. TestHistoryIsLinearizableUnderRandomFaults and the
// simulator's history check cover at-most-once writes, durability and linearizability, its check
// that all replicas are equal covers deterministic apply, and
// TestRequestsAboveAdmissionLimitsAreRejected covers the limits. The scripts direct_successor and
// other_epoch_between in testdata cover writes that outlive their epoch. No check covers the lock
// order, except that a deadlock fails a simulation.
package shard
