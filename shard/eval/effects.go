package eval

import (
	"bytes"
	"slices"
	"sort"

	"github.com/google/btree"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// effectIndex finds the effects that a request has had so far, by key.
type effectIndex struct {
	// keys is a B-tree of the request's effects on single keys, and excludes bulk deletes. It is
	// built on demand. indexed counts the effects that have been processed for it so far.
	keys    *btree.BTreeG[keyEffects]
	indexed int
	// greatest is the largest key among the effects examined so far. compared is the number of
	// those effects.
	greatest []byte
	compared int
	// bulks holds the indexes of the bulk deletes in Effects, sorted by key. Their spans do not
	// overlap.
	bulks []int
}

// keyEffects summarizes the effects on one key.
type keyEffects struct {
	key []byte
	// last is the index in Effects of the last effect on the key.
	last int
	// live is the net change in the number of live keys that the effects on this key cause: -1, 0
	// or 1.
	live int64
}

// indexFrom is the number of effects from which the index is faster than a linear search.
const indexFrom = 8

// sorted returns the effects on single keys, in key order.
func (ev *evaluation) sorted() *btree.BTreeG[keyEffects] {
	x := &ev.index
	if x.keys == nil {
		x.keys = btree.NewG(16, func(a, b keyEffects) bool { return bytes.Compare(a.key, b.key) < 0 })
	}
	for ; x.indexed < len(ev.res.Effects); x.indexed++ {
		e := &ev.res.Effects[x.indexed]
		k := keyEffects{key: e.Key, last: x.indexed}
		switch {
		case e.Bulk != nil:
			continue
		case e.Tombstone:
			k.live = -1
		case e.Version == 1:
			k.live = 1
		}
		if before, found := x.keys.ReplaceOrInsert(k); found {
			k.live += before.live
			x.keys.ReplaceOrInsert(k)
		}
	}
	return x.keys
}

// ascend visits, in order, the keys of span that the request has put or deleted individually. It
// skips bulk deletes.
func (ev *evaluation) ascend(span keyspace.Span, fn func(keyEffects) bool) {
	ev.sorted().AscendRange(keyEffects{key: span.Start}, keyEffects{key: span.End}, fn)
}

// afterAll reports whether key is greater than the keys of all effects so far. This is a fast path
// for range deletes, which add their keys in order and so never need the B-tree index.
func (ev *evaluation) afterAll(key []byte) bool {
	x := &ev.index
	for ; x.compared < len(ev.res.Effects); x.compared++ {
		if k := ev.res.Effects[x.compared].Key; bytes.Compare(k, x.greatest) > 0 {
			x.greatest = k
		}
	}
	return bytes.Compare(key, x.greatest) > 0
}

// lastOn returns the index of the last single-key effect on key, or -1 if there is none.
func (ev *evaluation) lastOn(key []byte) int {
	if len(ev.res.Effects) >= indexFrom {
		if ev.afterAll(key) {
			return -1
		}
		if k, ok := ev.sorted().Get(keyEffects{key: key}); ok {
			return k.last
		}
		return -1
	}
	for i := len(ev.res.Effects) - 1; i >= 0; i-- {
		if e := &ev.res.Effects[i]; e.Bulk == nil && bytes.Equal(e.Key, key) {
			return i
		}
	}
	return -1
}

// bulksFrom returns the positions of the bulk deletes that end after key, in key order.
func (ev *evaluation) bulksFrom(key []byte) []int {
	bulks := ev.index.bulks
	return bulks[sort.Search(len(bulks), func(i int) bool { return bytes.Compare(key, ev.res.Effects[bulks[i]].Bulk.End) < 0 }):]
}

// effectOn returns the last effect that the request has had on key, or nil.
func (ev *evaluation) effectOn(key []byte) *mvcc.Effect {
	if i := ev.lastOn(key); i >= 0 {
		return &ev.res.Effects[i]
	}
	if bulks := ev.bulksFrom(key); len(bulks) > 0 && ev.res.Effects[bulks[0]].BulkSpan().Contains(key) {
		return &ev.res.Effects[bulks[0]]
	}
	return nil
}

// outsideBulks returns the parts of span that no bulk delete has emptied, in key order.
func (ev *evaluation) outsideBulks(span keyspace.Span) (parts []keyspace.Span) {
	for _, at := range ev.bulksFrom(span.Start) {
		bulk := ev.res.Effects[at].BulkSpan()
		if !bulk.Overlaps(span) {
			break
		}
		if before := (keyspace.Span{Start: span.Start, End: bulk.Start}); !before.Empty() {
			parts = append(parts, before)
		}
		span.Start = bulk.End
	}
	if !span.Empty() {
		parts = append(parts, span)
	}
	return parts
}

// untouched shortens span so that it ends before the first key that the request has changed. The
// result may be empty.
func (ev *evaluation) untouched(span keyspace.Span) keyspace.Span {
	if bulks := ev.bulksFrom(span.Start); len(bulks) > 0 && bytes.Compare(ev.res.Effects[bulks[0]].Key, span.End) < 0 {
		span.End = ev.res.Effects[bulks[0]].Key
	}
	ev.ascend(span, func(k keyEffects) bool {
		span.End = k.key
		return false
	})
	return span
}

// subOf returns the sub-revision of the effect at a position.
func (ev *evaluation) subOf(position int) int64 {
	sub := int64(position)
	for _, at := range ev.index.bulks {
		if at < position {
			sub += ev.res.Effects[at].Bulk.Count - 1
		}
	}
	return sub
}

// addEffect records an effect on one key. Within one request, a key gets at most a deletion, a put
// and another deletion, in this order (see mvcc/repeated_changes.go).
func (ev *evaluation) addEffect(e mvcc.Effect) error {
	if at := ev.lastOn(e.Key); at >= 0 {
		switch before := &ev.res.Effects[at]; {
		case !before.Tombstone && e.Tombstone:
			e.Ended = &mvcc.Put{Sub: ev.subOf(at), Value: before.Value, Create: before.Create, Version: before.Version, Lease: before.Lease}
		case !before.Tombstone || before.Ended != nil:
			// The request puts the key twice. This is only a safeguard, because package
			// admission/check has already rejected such requests.
			return rpctypes.ErrGRPCDuplicateKey
		}
	}
	ev.res.Effects = append(ev.res.Effects, e)
	return nil
}

// addBulk records a bulk delete of keys on which the request has had no effect.
func (ev *evaluation) addBulk(e mvcc.Effect) {
	x := &ev.index
	x.bulks = slices.Insert(x.bulks, len(x.bulks)-len(ev.bulksFrom(e.Key)), len(ev.res.Effects))
	ev.res.Effects = append(ev.res.Effects, e)
}
