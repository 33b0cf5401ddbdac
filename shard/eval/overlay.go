package eval

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/google/btree"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// OverlayWrites holds the last change of each key in a sequence of writes. The zero value is empty.
// Any number of goroutines may read it while nothing is added.
type OverlayWrites struct{ changes *btree.BTreeG[change] }

type change struct {
	key      []byte
	effect   *mvcc.Effect
	revision int64
}

const treeDegree = 16

// Add appends the effects of one revision, which it retains. They must not include bulk deletes. It
// reports whether an earlier revision has changed one of their keys.
func (w *OverlayWrites) Add(revision int64, effects []mvcc.Effect) (repeatsKey bool) {
	if w.changes == nil {
		w.changes = btree.NewWithFreeListG(treeDegree,
			func(a, b change) bool { return bytes.Compare(a.key, b.key) < 0 }, btree.NewFreeListG[change](0))
	}
	for i := range effects {
		old, found := w.changes.ReplaceOrInsert(change{effects[i].Key, &effects[i], revision})
		repeatsKey = repeatsKey || found && old.revision != revision
	}
	return repeatsKey
}

// Overlaps reports whether a key of span was changed.
func (w *OverlayWrites) Overlaps(span keyspace.Span) (overlaps bool) {
	w.ascend(span, func(change) bool {
		overlaps = true
		return false
	})
	return overlaps
}

// Head returns the metadata of a key, if the key was changed.
func (w *OverlayWrites) Head(key []byte) (_ mvcc.Head, changed bool) {
	c, changed := w.find(key)
	if !changed || c.effect.Tombstone {
		return mvcc.Head{}, changed
	}
	e := c.effect
	return mvcc.Head{Exists: true, Create: cmp.Or(e.Create, c.revision), Mod: c.revision, Version: e.Version, Lease: e.Lease}, true
}

// Get returns the newest version of a key, if the key was changed. A deleted key has none.
func (w *OverlayWrites) Get(key []byte) (_ *mvccpb.KeyValue, changed bool) {
	c, changed := w.find(key)
	if !changed || c.effect.Tombstone {
		return nil, changed
	}
	return c.keyValue(false), true
}

func (w *OverlayWrites) find(key []byte) (change, bool) {
	if w.changes == nil {
		return change{}, false
	}
	return w.changes.Get(change{key: key})
}

func (w *OverlayWrites) ascend(span keyspace.Span, fn func(change) bool) {
	if w.changes != nil && !span.Empty() {
		w.changes.AscendRange(change{key: span.Start}, change{key: span.End}, fn)
	}
}

func (c change) keyValue(keysOnly bool) *mvccpb.KeyValue {
	e := c.effect
	kv := &mvccpb.KeyValue{Key: e.Key, CreateRevision: cmp.Or(e.Create, c.revision), ModRevision: c.revision, Version: e.Version, Lease: e.Lease}
	if !keysOnly {
		kv.Value = e.Value
	}
	return kv
}

// OverlayReader shows OverlayWrites on top of Base, which may already contain them. It reads only
// the newest revision. It does not implement BulkDeleter, because a bulk delete reads only the
// store.
type OverlayReader struct {
	Writes *OverlayWrites
	Base   Reader
}

// Head implements Reader.
func (r OverlayReader) Head(key []byte) (mvcc.Head, error) {
	if head, changed := r.Writes.Head(key); changed {
		return head, nil
	}
	return r.Base.Head(key)
}

// Get implements Reader.
func (r OverlayReader) Get(key []byte, _ int64) (*mvccpb.KeyValue, error) {
	if kv, changed := r.Writes.Get(key); changed {
		return kv, nil
	}
	return r.Base.Get(key, 0)
}

// Range implements Reader, with the options Limit, KeysOnly and Desc.
func (r OverlayReader) Range(ctx context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	var changes []change
	r.Writes.ascend(span, func(c change) bool {
		changes = append(changes, c)
		return true
	})
	if len(changes) == 0 {
		return r.Base.Range(ctx, span, o, fn)
	}
	direction := 1
	if o.Desc {
		direction = -1
		slices.Reverse(changes)
	}
	left, more := o.Limit, true
	emit := func(kv *mvccpb.KeyValue) {
		left--
		more = fn(kv) && left != 0
	}
	emitChange := func() {
		if !changes[0].effect.Tombstone {
			emit(changes[0].keyValue(o.KeysOnly))
		}
		changes = changes[1:]
	}
	if o.Limit > 0 {
		// Each change may hide one key of the base. An overflow means no limit.
		o.Limit = max(o.Limit+int64(len(changes)), 0)
	}
	err := r.Base.Range(ctx, span, o, func(kv *mvccpb.KeyValue) bool {
		hidden := false
		for more && len(changes) > 0 && direction*bytes.Compare(changes[0].key, kv.Key) <= 0 {
			hidden = bytes.Equal(changes[0].key, kv.Key)
			emitChange()
		}
		if more && !hidden {
			emit(kv)
		}
		return more
	})
	for err == nil && more && len(changes) > 0 {
		emitChange()
	}
	return err
}

// Count implements Reader.
func (r OverlayReader) Count(ctx context.Context, span keyspace.Span, _ int64) (int64, error) {
	count, err := r.Base.Count(ctx, span, 0)
	if err != nil {
		return 0, err
	}
	r.Writes.ascend(span, func(c change) bool {
		var before mvcc.Head
		if before, err = r.Base.Head(c.key); before.Exists {
			count--
		}
		if !c.effect.Tombstone {
			count++
		}
		return err == nil
	})
	return count, err
}
