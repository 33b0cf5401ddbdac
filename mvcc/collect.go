package mvcc

import (
	"context"
	"time"

	"github.com/cockroachdb/pebble/v2"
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
