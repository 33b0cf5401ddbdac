// Package ownership defines the rules by which one replica of a raft group owns it, which means
// that the replica evaluates the group's writes and serves its linearizable reads. Shards and the
// placement group use the same rules. The package is pure and uses no clock, goroutine, disk or
// socket. Its inputs are applied commands and readings of the sequencer's clock.
//
// # Guarantees
//
//  1. The writes of at most one owner apply. A write carries the epoch in which it was evaluated
//     and its sequence number, and [State.CheckWrite] rejects any other on every replica. This does
//     not depend on a clock.
//  2. No two owners serve linearizable reads at overlapping times. Each read is covered by a
//     [Lease]. A lease starts at a reading of the sequencer's clock that was obtained before a
//     ReadIndex began, and lasts for [State.ReadLease] on that same clock. A new owner serves only
//     after its [WaitOut] reports that all leases of its predecessors have expired.
//  3. A claim inherits every unexpired wait. The wait is skipped only if the predecessor had logged
//     Serving and then Release, or was this same member and had logged Serving
//     ([State.ApplyClaim]).
//
// # Why the sequencer's clock
//
// The clocks of a paused virtual machine stop. An owner that used its own clock could therefore
// believe that its lease is valid after the others have waited it out. Instead, the lease must
// cover a reading that the owner requested after the read arrived. The reading that came with the
// read's revision qualifies.
//
// A reading before the end of the lease proves that no successor could have finished waiting when
// the sequencer gave it. The successor measures the same clock, starting from a reading taken after
// its claim applied, which is after the ReadIndex that started this lease. So no other owner was
// serving when the revision was given, and a successor's later writes have larger revisions.
//
// # The clock is logical
//
// These rules need only a clock that never goes back. So the sequencer's clock stands still, except
// that each probe of a new owner advances it by the duration of a lease. A failover therefore waits
// for two round trips to the sequencer, and owners renew their leases only after a failover. A
// sequencer of the last release reports real time instead, and the same rules apply.
//
// # Confirmation on arrival
//
// The sequencer's member confirms a request before it reaches its shard (see package sequencer).
// The owner then gets the revision without a message, although the sequencer may have been replaced
// meanwhile. That is safe only if the shard has not been read or written at a successor's revision.
// The owner's [Horizon] therefore admits a confirmation only if both conditions hold:
//
//  1. Its sequencer has answered a request that began after this owner started to serve. That rules
//     out what earlier owners did, also before a split or merge.
//  2. The owner has heard of no later sequencer, from a response, a read or a cross-shard commit.
//
// Otherwise the owner sends an ordinary request. tests/model/confirmed.pml has the model.
//
// # Lease duration
//
// Each claim declares the duration of its epoch's leases, which follows the claimant's election
// timeout ([LeaseMillis]). The successor waits for the duration in the replicated state, never for
// its own, so members with different timeouts are safe together.
//
// # When the sequencer changes
//
// Readings from two sequencer epochs cannot be compared, so a lease ends with the sequencer epoch
// in which it started.
//
// A waiting owner can stop waiting if its claim applied before the new sequencer's first reading. A
// lease in the new epoch needs a ReadIndex that began after that first reading, and such a
// ReadIndex sees the claim. Only the response to a message sent after the claim applied can prove
// this order: either a reading from a lower sequencer epoch, or the new sequencer's "not yet
// serving". The first reading that the owner happens to see proves nothing.
//
// # How the guarantees are checked
//
// Package shard asserts 1 and 3 after each apply. No single member can see a violation of 2, which
// TestReadLeaseEndsBeforeNewOwnerServes, tests/model/ownership.pml and the simulator's history
// check cover.
package ownership
