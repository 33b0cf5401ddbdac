package mvcc

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// CollectLimits bounds one step of Collect.
type CollectLimits struct {
	// Rows limits the number of keys whose old versions one step removes. Deletes limits the number
	// of Pebble rows that it deletes, and may be exceeded by one. For both, 0 means the default.
	Rows, Deletes int
}

// Defaults of CollectLimits. A step of this size takes some milliseconds.
const (
	defaultCollectRows    = 1024
	defaultCollectDeletes = 4096
)

// Collect runs one step of garbage collection on this replica. With R as the compaction revision,
// it removes versions that were superseded at or below R, tombstones below R, and revision index
// entries below R. The state at R and all events from R on remain. It also removes the index
// entries of key ranges that were removed from the store. done is true if no work is left, or if
// collection is paused for a shard merge.
//
// Collect may run concurrently with all other operations. Only snapshots taken before the
// compaction can read the removed rows, and Pebble keeps the rows for those snapshots.
func (s *Store) Collect(ctx context.Context, l CollectLimits) (done bool, err error) {
	if l.Rows <= 0 {
		l.Rows = defaultCollectRows
	}
	if l.Deletes <= 0 {
		l.Deletes = defaultCollectDeletes
	}
	sn := s.NewSnapshot()
	defer sn.Close()
	if sn.err != nil {
		return false, sn.err
	}
	g := sn.g
	if err := g.flushDrops(); err != nil {
		return false, err
	}
	g.collecting.Lock()
	defer g.collecting.Unlock()
	if sn.meta.drops != g.published.Load().drops {
		// The snapshot is stale: since it was taken, a key range was removed from the store or a
		// shard merge has advanced. Try again later, because garbage collection from this snapshot
		// would skip the versions that a merge has added.
		return false, nil
	}
	if g.staged.Load() != nil {
		// A shard merge is copying key versions into this store. Garbage collection pauses until
		// the merge completes or is canceled (absorb.go).
		g.gcGroup = gcGroup{}
		return true, nil
	}
	if done, err = sn.sweepIndex(ctx, l); err != nil || !done {
		return false, err
	}
	return sn.collectHistory(ctx, l)
}

// collector accumulates the row deletions of one garbage collection step in a Pebble batch.
type collector struct {
	sn      *Snapshot
	batch   *pebble.Batch
	deletes int
	// valueBytes is the size of the values that the deletes remove.
	valueBytes int
}

func (c *collector) delete(row []byte) error {
	c.deletes++
	return c.batch.Delete(row, nil)
}

// collectHistory runs one step of garbage collection. It reads the revision index from the revision
// up to which collection is complete (generation.collected) to the compaction revision. Only keys
// that changed in that interval can have garbage, and the index lists all of them.
//
// Invariant: let C be generation.collected. Below C, only the newest version of each key remains.
// Tombstones and index entries at C itself also remain, because a watch that starts at C needs
// them.
//
// Keys are collected in key order, not in revision order. The history between C and
// generation.touched may therefore be partly collected. Processing that history again is harmless.
func (sn *Snapshot) collectHistory(ctx context.Context, l CollectLimits) (done bool, err error) {
	g, target := sn.g, sn.meta.compact
	h := &g.gcGroup
	if h.empty() && g.collected.Load() >= target {
		return true, nil
	}
	c, began := &collector{sn: sn, batch: g.db.NewBatch()}, time.Now()
	defer func() { g.store.engine.stats.collection(c.deletes, began) }()
	// Closing a batch cannot fail in a way that matters here.
	defer func() { _ = c.batch.Close() }()
	defer func() {
		if err != nil {
			*h = gcGroup{}
		}
	}()
	if h.empty() || h.places != nil {
		if h.next == nil || h.empty() && h.target != target {
			// Start reading the revision index at g.collected, where the previous pass ended, and
			// not one revision later. That pass kept the tombstones of its last revision, and this
			// pass must remove them.
			h.begin(appendIndexStart(nil, g.collected.Load()), target)
		}
		if ready, err := h.gather(ctx, sn, gatherFactor*l.Rows); err != nil || !ready {
			return false, err
		}
	}
	if err := c.deleteSuperseded(ctx, h, l); err != nil {
		return false, err
	}
	reached, touched := h.progress(g.collected.Load())
	if err := c.finish(reached, max(touched, g.touched.Load()), h.target); err != nil {
		return false, err
	}
	return reached == target, nil
}

// readIndexEntry decodes the entry at the iterator's position. Its key is valid until the iterator
// moves.
func readIndexEntry(it *pebble.Iterator) (e entry, err error) {
	var ok bool
	if e.rev, e.sub, ok = decodeIndexKey(it.Key()); !ok {
		return e, corruptf("revision index key %x", it.Key())
	}
	value, err := it.ValueAndErr()
	if err != nil {
		return e, diskError("read revision index", err)
	}
	if e.key, e.tombstone, ok = decodeIndexValue(value); !ok {
		return e, corruptf("revision index entry %d/%d: %x", e.rev, e.sub, value)
	}
	return e, nil
}

// finish commits the step's deletes, and records the progress of garbage collection as two
// revisions. All garbage up to the first (reached) has been deleted. Some garbage up to the second
// (touched) may have been deleted.
func (c *collector) finish(reached, touched, target int64) error {
	g := c.sn.g
	if err := c.batch.Set(collectedKey, appendCollected(nil, reached, touched), nil); err != nil {
		return diskError("write collected revision", err)
	}
	if reached == target {
		if err := c.batch.DeleteRange(appendIndexStart(nil, 0), appendIndexStart(nil, target), nil); err != nil {
			return diskError("delete old revision index", err)
		}
	}
	// Advance g.touched (the revision up to which versions may be missing) before committing the
	// deletes, so that no reader assumes that a deleted version still exists.
	g.touched.Store(touched)
	if err := c.commit(); err != nil {
		return err
	}
	g.collected.Store(reached)
	return nil
}

func (c *collector) commit() error {
	g := c.sn.g
	if err := g.store.failure(); err != nil {
		return err
	}
	size := c.batch.Len()
	if err := g.db.Apply(c.batch, pebble.NoSync); err != nil {
		err = diskError("commit collection", err)
		g.store.fail(err)
		return err
	}
	g.wrote(size)
	if c.deletes > 0 {
		g.garbage.rows.Add(int64(c.deletes))
		g.garbage.bytes.Add(int64(size + c.valueBytes))
	}
	return nil
}

// Garbage collection in key order
//
// A seek costs much more than a step to the next row, so garbage collection does not process the
// revision index entry by entry. It reads many entries, keeps the newest change of each key, and
// sorts them by key. It then visits each key once and deletes all versions older than that change.
// Keys that are close together are reached by stepping, without seeks.

const (
	// defaultGCGroupKeys and gcGroupBytes limit the number and total size of the keys that are
	// garbage collected together (a [gcGroup]).
	defaultGCGroupKeys, gcGroupBytes = 32 << 10, 4 << 20
	// initialStepBudget is the number of iterator Next calls that garbage collection may initially
	// spend on reaching keys without a seek (see [finder]). Each key that is found adds bulkWaste
	// calls to the budget. Once the budget is spent, the remaining keys are reached by seeks.
	initialStepBudget = 64
	// gatherFactor is the relative cost of garbage collecting one key: it takes as long as reading
	// this many revision index entries.
	gatherFactor = 4
)

// change is the newest change of a key among the revision index entries that garbage collection has
// read.
type change struct {
	key       string
	rev       int64
	tombstone bool
}

// gcGroup is a group of keys that were read from the revision index and await garbage collection.
// It can use megabytes of memory, so a member processes one at a time.
type gcGroup struct {
	// next is the key of the next revision index row to read, or nil. target is the last revision
	// whose index rows are to be read.
	next   []byte
	target int64
	// places maps each key to its position in changes. It is nil unless the index is being read.
	places map[string]int
	bytes  int
	// changes holds the keys whose old versions have not been deleted yet. The slice is unsorted
	// while the revision index is being read (h.places is not nil), and sorted by key afterward.
	changes []change
}

// empty reports whether no keys await collection.
func (h *gcGroup) empty() bool { return len(h.changes) == 0 }

func (h *gcGroup) begin(first []byte, target int64) {
	*h = gcGroup{next: first, target: target}
}

// gather reads a limited number of revision index entries, and adds their keys to the set that
// awaits garbage collection. ready is true once the set is full or the index has been read up to
// revision h.target. h.changes is then sorted by key.
func (h *gcGroup) gather(ctx context.Context, sn *Snapshot, most int) (ready bool, err error) {
	if h.places == nil {
		h.places, h.bytes = make(map[string]int), 0
	}
	it, err := sn.rows(scanOptions(h.next, appendIndexStart(nil, h.target+1)))
	if err != nil {
		return false, err
	}
	// Iteration errors are checked with it.Error, so Close's result can be ignored.
	defer func() { _ = it.Close() }()
	full := func() bool { return len(h.changes) >= sn.store.engine.gcGroupKeys || h.bytes >= gcGroupBytes }
	valid := it.First()
	for n := 1; valid && n <= most && !full(); n++ {
		if n%checkEvery == 0 {
			if err := sn.proceed(ctx); err != nil {
				return false, err
			}
		}
		e, err := readIndexEntry(it)
		if err != nil {
			return false, err
		}
		h.add(&e)
		valid = it.Next()
	}
	if err := it.Error(); err != nil {
		return false, diskError("scan revision index", err)
	}
	h.next = nil
	if valid {
		h.next = slices.Clone(it.Key())
		if !full() {
			return false, nil
		}
	}
	slices.SortFunc(h.changes, func(a, b change) int { return strings.Compare(a.key, b.key) })
	h.places = nil
	return true, nil
}

// progress returns how far garbage collection has come, as two revisions. All garbage up to the
// first has been deleted. Some garbage up to the second may have been deleted. The argument is the
// previous value of the first revision.
func (h *gcGroup) progress(collected int64) (reached, touched int64) {
	reached, touched = h.target, h.target
	if h.next != nil {
		rev, _, _ := decodeIndexKey(h.next)
		reached, touched = max(collected, rev-1), rev
	}
	if !h.empty() {
		reached = collected
	}
	return reached, touched
}

// add records an index entry. Entries must be added in revision order.
func (h *gcGroup) add(e *entry) {
	if i, ok := h.places[string(e.key)]; ok {
		c := &h.changes[i]
		// If one revision changes the key several times, remember whether any change was a
		// deletion.
		c.tombstone = e.tombstone || (c.tombstone && c.rev == e.rev)
		c.rev = e.rev
		return
	}
	c := change{key: string(e.key), rev: e.rev, tombstone: e.tombstone}
	h.places[c.key] = len(h.changes)
	h.changes = append(h.changes, c)
	h.bytes += len(c.key)
}

// deleteSuperseded deletes the obsolete versions of the keys in h, until it reaches the limits in
// l. It does not read the values of those versions.
func (c *collector) deleteSuperseded(ctx context.Context, h *gcGroup, l CollectLimits) error {
	if h.empty() {
		return nil
	}
	some := h.changes[:min(l.Rows, len(h.changes))]
	first, last := []byte(some[0].key), keyspace.Key([]byte(some[len(some)-1].key)).End
	it, err := c.sn.rows(scanOptions(appendPrefix(nil, first), appendPrefix(nil, last)))
	if err != nil {
		return err
	}
	// Iteration errors are checked with it.Error, so Close's result can be ignored.
	defer func() { _ = it.Close() }()
	it.First()
	f := finder{near: it, far: c.sn.it, left: initialStepBudget}
	for i := range some {
		if i%checkEvery == checkEvery-1 {
			if err := c.sn.proceed(ctx); err != nil {
				return err
			}
		}
		if done, err := c.deleteOlderVersions(&f, &some[i], h.target, l.Deletes); err != nil || !done {
			return err
		}
		h.changes = h.changes[1:]
	}
	if h.empty() {
		h.changes = nil
	}
	return nil
}

// deleteOlderVersions deletes the versions of a key that precede the given change. If the change is
// a tombstone below the target revision, the tombstone is deleted too. done is false if the limit
// on deleted rows (the last argument) was reached first.
func (c *collector) deleteOlderVersions(f *finder, newest *change, target int64, most int) (done bool, err error) {
	it, valid, err := f.find(newest)
	deletion := false
	for ; valid && err == nil; valid = it.Next() {
		key, mod, ok := decodeVersionKey(it.Key())
		if !ok {
			return false, corruptf("row key %x", it.Key())
		}
		if string(key) != newest.key {
			break
		}
		if mod == newest.rev {
			if newest.tombstone && mod < target {
				row, err := it.ValueAndErr()
				if err != nil {
					return false, diskError("read value", err)
				}
				deletion = isTombstone(row)
			}
			continue
		}
		if c.deletes >= most {
			return false, nil
		}
		value := it.LazyValue()
		c.valueBytes += value.Len()
		err = c.delete(it.Key())
	}
	if err == nil {
		err = diskError("read key", it.Error())
	}
	if err == nil && deletion {
		// Delete the tombstone last. Otherwise an older version could become visible again.
		f.row = appendVersionKey(f.row[:0], []byte(newest.key), newest.rev)
		err = c.delete(f.row)
	}
	return err == nil, err
}

// finder positions an iterator at the keys that garbage collection visits. The keys must be
// requested in ascending order.
type finder struct {
	// A finder has two iterators. f.near reaches the next key by calling Next, and f.left is the
	// number of such calls that remain. Once f.left is 0, f.far seeks to each key instead.
	near, far *pebble.Iterator
	left      int
	row       []byte
}

// find returns an iterator positioned at the newest version of c.key at or below c.rev, or past the
// key if there is none.
func (f *finder) find(c *change) (it *pebble.Iterator, valid bool, err error) {
	for valid = f.near.Valid(); valid && f.left > 0; f.left-- {
		key, rev, ok := decodeVersionKey(f.near.Key())
		if !ok {
			return f.near, false, corruptf("row key %x", f.near.Key())
		}
		switch order := bytes.Compare(key, []byte(c.key)); {
		case order > 0 || order == 0 && rev <= c.rev:
			f.left += bulkWaste
			return f.near, true, nil
		case order == 0:
			valid = f.near.Next()
		default:
			valid = f.near.NextPrefix()
		}
	}
	if !valid {
		return f.near, false, nil
	}
	f.row = appendVersionKey(f.row[:0], []byte(c.key), c.rev)
	return f.far, f.far.SeekPrefixGE(f.row), nil
}
