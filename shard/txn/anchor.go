package txn

import "github.com/kvd-io/kvd/mvcc/keyspace"

// Below compatibility level 9, cross-shard transactions used the anchor commit. No owner starts one
// any more, but an owner must finish those that it finds in its log or store.
//
// Every shard of such a transaction except the last has logged a Prepare without the field Staged.
// The last shard, the anchor, logged the commit point: a write with the revision, its own effects
// and the transaction's record. A prepared shard asks the anchor for the outcome (recover.go), and
// the anchor's owner sends each recorded outcome to the prepared shards. These rules apply:
//
//  1. A shard may have several undecided parts, whose revisions it does not know. It logs their
//     commits in revision order, once it knows all outcomes. An abort waits for nothing.
//  2. The anchor aborts a transaction without a record by logging an abort record. A commit entry
//     that follows an abort record has no effect.
//  3. A record is removed only when every participant has applied the outcome in its own log.
//  4. A shard stops serving for a merge only when it has no records. So if its left neighbor still
//     has an undecided part with that anchor, the transaction has not committed and never will. The
//     neighbor aborts such parts itself, because they would block the merge, and no shard responds
//     for the anchor until the merge is complete.
//
// These scripts in shard/testdata cover the rules: anchor_order (1), anchor_record (2),
// anchor_recovery (3) and merge_anchor_surrendered (4).

// NeighborSurrendered is called when the right neighbor has given up its keys (span) in a merge. It
// aborts the undecided anchor commits whose outcome that neighbor was to decide (rule 4).
func (x *Table) NeighborSurrendered(span keyspace.Span) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.closed {
		return
	}
	for _, p := range x.mu.byID {
		if p.phase == partPrepared && !p.decided && span.Contains(p.prepared.GetAnchor()) {
			x.decideLocked(p, 0)
		}
	}
	x.sendDueLocked()
}
