package crossshard

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"sort"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Remains describes the surviving replica of a key range after a loss of quorum.
type Remains struct {
	Start []byte
	// Revision is the last revision that the replica has applied. A shard applies revisions in
	// order, so the replica has its part of every commit up to it.
	Revision int64
	// Complete means that the range lacks no part that could be recovered.
	Complete bool
	// Prepared holds the IDs of the undecided commits whose part the replica has.
	Prepared map[string]bool
	// Horizon is the revision up to which the replica may have commits that are no longer known.
	Horizon int64
	// Partners is nil if the replica is below level 11.
	Partners *kvdpb.TxnPartners
}

// Survivors covers the key space, in key order.
type Survivors []Remains

// Of returns the range that contains a key.
func (s Survivors) Of(key []byte) *Remains {
	after := sort.Search(len(s), func(i int) bool { return bytes.Compare(s[i].Start, key) > 0 })
	return &s[max(after-1, 0)]
}

// Staged reports whether all parts of a parallel commit have survived undecided, which commits it.
func (s Survivors) Staged(c Commit) bool {
	return !slices.ContainsFunc(c.Keys(), func(key []byte) bool { return !s.Of(key).Prepared[string(c.Record.Txn)] })
}

// Findings is the result of [Survivors.Audit].
type Findings struct {
	// Partial lists the commits that some range has and another range lacks, oldest first.
	Partial []*kvdpb.PartialTransaction
	// Further commits above Checked and up to Unchecked may be partial. If there are none, Checked
	// is math.MaxInt64 and Unchecked is 0.
	Checked, Unchecked int64
}

// Whole returns the last revision at which all transactions are whole, or math.MaxInt64.
func (f Findings) Whole() int64 {
	if len(f.Partial) == 0 {
		return f.Checked
	}
	return min(f.Checked, max(f.Partial[0].FirstRevision-1, 1))
}

// Revisions returns the revisions of the partial commits.
func (f Findings) Revisions() (spans []*kvdpb.RevisionSpan) {
	for _, p := range f.Partial {
		spans = append(spans, &kvdpb.RevisionSpan{First: p.FirstRevision, Last: p.LastRevision})
	}
	return spans
}

// Audit finds the partial commits. committed holds all that are known, by ID. A part that is only
// prepared counts as present, so the caller must apply it.
func (s Survivors) Audit(committed map[string]Commit) Findings {
	f := Findings{Checked: math.MaxInt64}
	doubt := func(r *Remains, upto int64) {
		if has := max(r.Revision, 1); !r.Complete && has < upto {
			f.Checked, f.Unchecked = min(f.Checked, has), max(f.Unchecked, upto)
		}
	}
	for id, c := range committed {
		p := &kvdpb.PartialTransaction{FirstRevision: cmp.Or(c.First, c.Record.Revision), LastRevision: c.Record.Revision}
		for _, key := range c.Keys() {
			r := s.Of(key)
			if r.Complete || r.Revision >= p.LastRevision || r.Prepared[id] {
				continue
			}
			p.Missing = append(p.Missing, key)
			if c.First == 0 {
				doubt(r, p.LastRevision)
			}
		}
		if len(p.Missing) > 0 {
			f.Partial = append(f.Partial, p)
		}
	}
	slices.SortFunc(f.Partial, func(a, b *kvdpb.PartialTransaction) int { return cmp.Compare(a.FirstRevision, b.FirstRevision) })
	for i, ahead := range s {
		for j := range s {
			switch {
			case i == j:
			case ahead.Partners == nil || s[j].Partners == nil:
				doubt(&s[j], ahead.Horizon)
			default:
				doubt(&s[j], min(ahead.Horizon, ahead.Partners.Others))
			}
		}
		for _, p := range ahead.Partners.GetPartners() {
			doubt(s.Of(p.Key), lastSharedUpTo(p, ahead.Horizon))
		}
	}
	return f
}

// Contains reports whether a revision is in one of the spans, which must be sorted and disjoint.
func Contains(spans []*kvdpb.RevisionSpan, revision int64) bool {
	i := sort.Search(len(spans), func(i int) bool { return spans[i].Last >= revision })
	return i < len(spans) && spans[i].First <= revision
}

// AddKeys adds encoded keys to the list of r, as far as they fit into maxBytes. It does not change
// r.Count.
func AddKeys(r *kvdpb.Revert, maxBytes int, keys ...[]byte) {
	for _, key := range r.Keys {
		maxBytes -= len(key)
	}
	for _, key := range keys {
		if maxBytes -= len(key); maxBytes < 0 {
			return
		}
		r.Keys = append(r.Keys, bytes.Clone(key))
	}
}
