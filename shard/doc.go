// Package shard is one raft group of kvd: the deterministic state machine of
// each replica and, on the replica that owns the shard, the runtime that
// evaluates writes, gives them their revisions and answers linearizable reads.
//
// # What it owns
//
//   - [Replica]: one member's copy. As multiraft.StateMachine it applies the log to
//     one mvcc.Store; [Replica.Do] serves requests while this process owns the
//     shard.
//   - Subpackages: shardstate (the replicated state and its checks, pure), ownership (the rules of
//     claims and leases, pure), command (the encoding of a batch of writes), latch (the order of
//     requests that touch the same keys), eval (what etcd's requests mean, pure), manager (the
//     replicas of a member), internal/pipeline (how writes get revisions and into the log).
//
// Files of one matter begin alike: tenure (an ownership), txn (transactions over several shards),
// merge, lease (keys and records of clients' leases, whose time is run by package lease/lessor),
// read (reads, the read lease among them), key (what is known of keys in memory).
//
// # How it hangs together
//
// The log decides everything that replicas must agree on. One pure check (shardstate.State) accepts
// or rejects each command, on all replicas alike. What goes wrong after it stops the process or,
// where the store is damaged, the replica. See type machine.
//
// A Claim that applies makes a tenure: the owner's runtime for one epoch, which holds all that ends
// with the epoch. driver.go tells who claims when. [Replica.Do] hands a request to the tenure, and
// tenure.do tells what becomes of it:
//
//   - A write takes its latches and is evaluated (write.go). The pipeline holds it until the
//     member's convoy gets its revision from the sequencer and proposes it, together with those of
//     other shards, the only place that does either. The local apply answers it (machine.go). A
//     transaction's commit (txn_commit.go) and a standby's write (standby.go) take the same way.
//   - A linearizable read goes through the steps of type read, which also argues why one reading of
//     the sequencer's clock is enough. [Replica.Resolve] does the same for the whole shard.
//   - A step of a transaction over several shards goes to txnParts (txn_parts.go).
//
// keyHeads and keySnapshots keep in memory what writes and reads of single keys need to know of the
// store. What is in flight when a tenure ends has its fate decided by the log: tenure_claimed.go.
// Splits are in split.go, merges in the files of that name; the rules of both logs of a merge stand
// in shardstate/merge.go.
//
// # What it promises
//
//   - Writes apply at most once, in strictly increasing order of revisions,
//     whoever believes to be owner or leader.
//   - A write that was answered is applied here and durable on a majority. One
//     that ended in an error other than *AmbiguousError did not happen.
//   - A linearizable read is exactly the state at its revision, which is at least
//     that of everything that had ended when the read began.
//   - Requests are bounded in number and size; what exceeds the bounds is refused
//     with etcd's "too many requests".
//
// # What it must never do
//
// Call the raft group from apply. Use a clock, chance or the order of a map in
// apply. Look at the owner's own clock for correctness: timers only decide when
// to try again. Propose what was evaluated under one epoch in another, unless
// that follows directly. Block the caller of Do, or the goroutine that applies.
//
// # Lock order
//
// tenure.freezing comes before everything, then pipeline.turn, of which the convoy may
// hold several, and a slot of keySnapshots before the store. Of the others (driver.mu,
// pipeline.mu, latch.Manager, readLease.mu, readings.mu, stripes of Heads, convoy.mu, Workers)
// none is taken while another one is held, except that Workers may be entered from
// pipeline.mu, and pipeline.mu from convoy.mu. No callback (Request.Done,
// latch.Waiter, Sink) runs under a lock.
package shard
