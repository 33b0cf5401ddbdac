// Package pipeline assigns revisions to the evaluated writes of a shard's owner and appends them to
// the raft log. It knows nothing about replicas, stores, latches or clients. It uses only [Env],
// and reports the outcome of each write to the write's [Sender].
//
// # Steps of a write
//
//  1. The write is admitted, within limits on number and size, and holds its latches.
//  2. After evaluation it joins the queue, which alone defines the order. Small writes go ahead of
//     large ones, so that they do not wait for the large writes' work. Reordering is safe because
//     no queued write has asked for a revision yet, and their latches show that they do not
//     conflict.
//  3. The member's [GroupCommitter] (the committer) takes up to one batch of writes from the head
//     of the queue, drops those whose clients have gone, and requests that many revisions. From
//     this point on, only the loss of ownership can end these writes.
//  4. The committer proposes the writes with their revisions as one command, the next in the
//     epoch's sequence. The batch is now in flight.
//  5. The local apply removes the batch from flight and completes its writes.
//
// # Invariants
//
//   - Only the goroutine that holds the mutex Pipeline.turn requests revisions or proposes, so
//     revision order, sequence order and log order are the same. The committer holds that mutex for
//     writes, and the pipeline's own goroutine holds it for everything else.
//   - A write that has a revision keeps its latches until it is applied or can no longer apply.
//   - A batch's command never changes within an epoch, so proposing it again is always harmless:
//     the first copy that arrives in sequence applies, and all other copies are rejected as out of
//     sequence. Only the oldest batch in flight is monitored, because no later batch can apply
//     before it. If it is lost, all batches in flight are proposed again.
//   - While one batch is in flight, the next one accumulates. A second and a third batch are sent
//     only when they are full, because a raft proposal costs about the same whatever it carries.
//     Where commits are slow, batches are sent at even intervals instead (pacing.go).
//   - Steps of cross-shard transactions that need no revision enter the log ahead of the queue, but
//     after every write that has asked for a revision: the pipeline's goroutine takes them between
//     two batches.
//   - A Prepare logs a transaction's writes before its commit or abort (its decision) is known.
//     While a Prepare is undecided, the queue is held: no queued write asks for a revision, because
//     it could then apply before the transaction's smaller revision.
//   - A parallel commit reserves the pipeline before it gets its revisions elsewhere (reserve.go).
//     That holds the queue until the commit's decision is queued. The decision waits for the next
//     entry (lazy.go).
//   - The entry that completes a merge (Absorb) also needs no revision. It is proposed on its own,
//     when the queue is not held.
//
// Each entry costs a message and a response per follower plus a log record, so entries should be
// few and large. If fewer writes than usual have arrived, the [GroupCommitter] yields to other
// goroutines up to three times before a group commit, so that clients that just got a response make
// it into the next entry. It waits on a timer only if the CPUs are the limit (linger.go). One raft
// worker then steps and saves all ready groups with a single sync.
//
// Rejected alternative: a caller that finds the pipeline idle could propose on its own goroutine.
// That saves one hop for a single client, but halves the batch size with many clients.
//
// # Overlapping requests
//
// If the sequencer is far away, the committer starts up to eight group commits per round trip,
// without waiting for the earlier responses (overlap.go). The invariants hold for these reasons:
//
//   - One goroutine begins the requests, and proposes their writes in the same order. A later
//     request gets larger revisions ([ownership.Sequencer.BeginAllocate]).
//   - The committer holds a pipeline's turn until its last request has ended, so no step comes
//     between them. Barriers and reservations wait for all requests that have begun.
//   - A pipeline begins no further request while a reservation, a step or a repeated proposal
//     waits. Each of those therefore still waits for at most one round trip.
//   - A request may fail while a later one succeeds. The writes of both hold their latches, so
//     they do not depend on each other.
//
// # What it must never do
//
// It must never call a Sender, or a Step's Done, while holding its lock, and it must never block
// the apply goroutine.
//
// # How the invariants are checked
//
// invariants.go asserts that Pipeline.turn is locked, the order and number of batches in flight,
// and that no write gets a revision while the queue is held. Package shard asserts that writes keep
// their latches. Its test script testdata/resend covers repeated proposals, and
// TestGroupCommitContinuesWhenOneShardLosesItsOwner covers an ownership that ends during a group
// commit.
package pipeline
