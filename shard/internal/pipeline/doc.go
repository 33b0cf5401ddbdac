// Package pipeline takes the evaluated writes of a shard's owner to their revisions and into the
// log. It knows nothing of replicas, stores, latches or clients: [Env] is all that it uses, and
// each write's [Sender] is told what became of it.
//
// # Steps of a write
//
//  1. It is admitted, within bounds of number and size, and holds its latches.
//  2. Evaluated, it joins the queue, the only order there is, ahead of large ones: a small
//     write waits for its own work, not for theirs. None of them has asked for a revision yet,
//     and their latches say that they have nothing to do with each other.
//  3. The member's convoy takes whatever is waiting at the head of the queue, up to
//     the size of a batch, leaves out those whose clients have gone, and asks for
//     that many revisions. From here on the writes have asked: only the loss of
//     ownership ends them.
//  4. With the revisions it proposes them as one command, the next of the
//     epoch's sequence, and the batch is in flight.
//  5. The local apply takes the batch out of flight and completes its writes.
//
// # Invariants
//
//   - Whoever allots or proposes has the turn, so revisions, sequence and log order
//     are the same order. That is the convoy for writes, and the pipeline's own
//     goroutine for all else.
//
//   - Whoever holds a revision holds its latches until the write applied or is dead.
//
//   - A batch's command never changes within an epoch. So proposing it again is
//     harmless at any time: whichever copy comes first in sequence applies, and
//     every other one is rejected as out of sequence. Only the oldest batch in
//     flight is watched, since nothing behind it can apply before it.
//
//   - While a batch is in flight the next one gathers; a second and third are
//     sent only when they are full, since a raft proposal costs about the same
//     whatever it carries.
//
//   - Steps of transactions over several shards (steps) that need no revision go
//     into the log ahead of the queue, and behind everything that has asked: the
//     goroutine takes them between two batches of writes. From the moment a Prepare is sent
//     until its decision is applied the queue is held: nothing behind it asks for
//     a revision, because the transaction's own may still be smaller. Transactions
//     that come while it has been held for long wait for it (gate).
//
//   - The entry that absorbs a neighbour (Absorb) is such a step, with a turn of its
//     own: when nothing is held.
//
// An entry costs a message and an answer for each follower and a record of the log, so entries are
// few and large. Before the [Convoy] leaves, it lets other goroutines run up to three times while
// fewer writes have come than usual, so that clients who were just answered are in the next entry.
// Waiting by a timer was tried and brought nothing. One raft worker then steps and saves all groups
// that are ready, with one sync.
//
// Tried and dropped: letting the caller that finds the pipeline idle propose on
// its own goroutine. It saves a hop for a lone client, and halves the batches of
// many.
//
// # What it must never do
//
// Call a Sender, or a Step's Done, under its lock. Block the goroutine that applies.
package pipeline
