package pipeline

import (
	"math"

	"github.com/kvd-io/kvd/mvcc"
)

// firstProvisional is the first placeholder revision (see [Provisional]). It is above every
// revision that a sequencer can assign.
const firstProvisional = math.MaxInt64 - 1<<32

// Provisional returns a placeholder for the revision of the i-th write in a [Write.Chain], for use
// until the chain has its real revisions. Like real revisions, the placeholders ascend and are
// above all applied revisions.
func Provisional(i int) int64 { return firstProvisional + int64(i) }

// Resolve replaces a placeholder revision (see [Provisional]) of a write in w.Chain with the
// assigned revision. It leaves any other value unchanged.
func (w *Write) Resolve(revision *int64) {
	if *revision >= firstProvisional && *revision < Provisional(len(w.Chain)) {
		*revision = w.Txn.Revision + (*revision - firstProvisional)
	}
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
		w.ResolveEffects(link.Txn.Effects)
	}
}

// ResolveEffects calls [Write.Resolve] for the revisions in effects.
func (w *Write) ResolveEffects(effects []mvcc.Effect) {
	for i := range effects {
		e := &effects[i]
		w.Resolve(&e.Create)
		if e.Ended != nil {
			w.Resolve(&e.Ended.Create)
		}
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
