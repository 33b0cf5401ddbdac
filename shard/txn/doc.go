// Package txn is a shard owner's side of cross-shard transactions. Package
// shard/coordinator describes the protocol, the parallel commit. Package shard applies the
// log entries that this package proposes.
//
// A [Table] lasts for one epoch. It holds the parts, which are the latches and writes of a
// transaction or a commit group in this shard. There are three kinds:
//
//   - A commit group acquires its latches, reserves the shard and stages its writes (group*.go).
//   - An ordered part waits for its latches, shard by shard in key order, and may scan under them
//     (ordered.go). A large or blocked transaction does that, and lends the latches to a group.
//   - An anchor commit is found prepared in data from below compatibility level 9 (anchor.go).
//
// A part that has logged nothing ends in release.go, and any other with a decision (decide.go).
// Outcomes are kept for the other shards (records.go), which ask if they lack one (recover.go).
//
// # Invariants
//
//  1. Groups take turns (Table.mu.groups). A turn lasts until the group is released, or its
//     commit is queued or its decision applied.
//  2. No other part is undecided during a turn. A group is refused while there is one.
//  3. A group never waits for a latch behind another cross-shard transaction.
//  4. A staged part is never proposed again in a later epoch. If its decision is lost with its
//     epoch, the writes behind the decision are not proposed again either.
//  5. A shard that is frozen for a merge still responds to inquiries (RespondFrozen). Otherwise two
//     merges could each wait for a part whose other shard the other merge has frozen.
//  6. A part is staged only under its reservation, and only after its writes have been validated.
//  7. At most one group is committed but not applied. Every holder of latches reads on top of that
//     group's writes or waits for them ([StagedWrites]).
//  8. A logged part belongs to the replicated state. A new owner latches its keys and blocks the
//     pipeline before it serves.
//  9. Except in 5, a shard reports an abort only after it has logged that response.
//  10. A missing record does not prove that the transaction never committed. So a shard that
//     reports an abort also reports a revision (the horizon) above which it remembers every commit
//     whose record was removed ([ForgottenCommits]).
//
// The pipeline's lock may be taken under Table.mu. No response is sent and no latch is released
// under it. The scripts parallel_*, txn_* and anchor_* in shard/testdata test this package.
package txn
