package pipeline

import "github.com/kvd-io/kvd/shard/eval"

// Assigned returns the revisions of the writes in w.Chain.
func (w *Write) Assigned() eval.AssignedRevisions {
	return eval.AssignedRevisions{First: w.Txn.Revision, Count: len(w.Chain)}
}

// revisions returns how many revisions the write needs.
func (w *Write) revisions() int { return max(1, len(w.Chain)) }

func countRevisions(writes []*Write) (n int) {
	for _, w := range writes {
		n += w.revisions()
	}
	return n
}

// assign gives the write its revisions, starting at first.
func (w *Write) assign(first int64) {
	w.Txn.Revision = first
	for i, link := range w.Chain {
		link.Txn.Revision = first + int64(i)
		w.Assigned().ResolveEffects(link.Txn.Effects)
	}
}

// expandChains returns the writes, with each write that has a Chain replaced by the writes in that
// Chain.
func expandChains(writes []*Write) []*Write {
	var expanded []*Write
	copied := 0
	for i, w := range writes {
		if w.Chain != nil {
			expanded = append(append(expanded, writes[copied:i]...), w.Chain...)
			copied = i + 1
		}
	}
	if copied == 0 {
		return writes
	}
	return append(expanded, writes[copied:]...)
}
