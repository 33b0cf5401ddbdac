package pipeline

import "math"

// firstProvisional is above every revision that a sequencer can reach.
const firstProvisional = math.MaxInt64 - 1<<32

// Provisional stands for the revision of the i-th write of a chain until the chain has its
// revisions. Like the real ones, provisional revisions ascend and are above all applied revisions.
func Provisional(i int) int64 { return firstProvisional + int64(i) }

// Resolve replaces a provisional revision of w's chain with the assigned one. It leaves any other
// value unchanged.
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
		for j := range link.Txn.Effects {
			e := &link.Txn.Effects[j]
			w.Resolve(&e.Create)
			if e.Ended != nil {
				w.Resolve(&e.Ended.Create)
			}
		}
	}
}

// expandChains returns the writes with each chain replaced by its elements.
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
