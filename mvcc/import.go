package mvcc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// Import builds a new store from existing history, for a shard that is restored from a snapshot
// file. The store's applied index is 0. An Import is not safe for concurrent use, and its directory
// must not be opened before Finish returns.
//
// An Import fails if the disk fills, and stops waiting when its context ends. Neither could
// interrupt one of Pebble's write stalls, so it never writes while a stall is near.
type Import struct {
	ctx      context.Context
	store    *Store
	batch    *Batch
	rev, sub int64
}

const (
	// importBatch bounds a batch of an import, in bytes.
	importBatch = 1 << 20
	// An import writes while it has fewer than importMemtables, and otherwise checks again after
	// importPoll.
	importMemtables = 3
	importPoll      = 2 * time.Millisecond
	// deferredLayers is the number of level 0 sublevels that DeferCompactions aims for. A member's
	// stores reach as many under load.
	deferredLayers = 2 * maxLayers
	// rowOverhead bounds what a table stores for a row in addition to its key and value, in bytes.
	rowOverhead = 32
)

// DeferCompactions configures an engine whose imports write each row to disk only once. It sizes
// the memtables for the given number of stores, each of about storeBytes.
func (o *EngineOptions) DeferCompactions(stores int, storeBytes int64) {
	o.importMemtable = max(storeBytes/deferredLayers, memtableBytes)
	o.MemtableBudget = int64(stores) * importMemtables * o.importMemtable
}

// configureImport adapts the options of a database that an Import writes.
func (s *Store) configureImport(o *pebble.Options) {
	if size := s.engine.opts.importMemtable; size > 0 {
		o.MemTableSize = uint64(min(size, math.MaxInt32))
		o.DisableAutomaticCompactions, o.L0StopWritesThreshold = true, math.MaxInt32
	}
	s.importMemtable = o.MemTableSize
}

// ImportedBytes returns an upper estimate of the disk space that one version of a key takes after
// an import with DeferCompactions.
func ImportedBytes(key, value int, leased bool) int64 {
	rows := 2 // the version and its entry in the revision index
	if leased {
		rows += 2 // an entry in the lease index, and its deletion by TrimLeases
	}
	if value >= separatedBytes {
		rows += 2 // a header record and a reference to the value
	}
	// A table's index repeats one key of each block.
	indexed := key * min(key, largeValueBlockBytes) / largeValueBlockBytes
	return int64(value + rows*(key+indexed+rowOverhead))
}

// NewImport starts to build a store in dir, which must not exist.
func (e *Engine) NewImport(ctx context.Context, dir string) (*Import, error) {
	exists, err := e.exists(dir)
	if err != nil || exists {
		if err == nil {
			err = errors.New("it exists already")
		}
		return nil, diskError("import into "+dir, err)
	}
	s := e.newStore(dir)
	s.importing = true
	if err := s.open(); err != nil {
		return nil, fmt.Errorf("mvcc: open store %s: %w", dir, err)
	}
	if s, err = e.register(s); err != nil {
		return nil, err
	}
	return &Import{ctx: ctx, store: s}, nil
}

// Put writes a revision's effect on one key. Calls must be in ascending order of (rev, sub).
func (i *Import) Put(rev, sub int64, e *Effect) error {
	if rev < i.rev || (rev == i.rev && sub <= i.sub) || rev < 1 {
		return fmt.Errorf("mvcc: import of revision %d/%d after %d/%d", rev, sub, i.rev, i.sub)
	}
	i.rev, i.sub = rev, sub
	i.begin()
	i.batch.Put(rev, sub, e)
	// Discard the updates to the key counters. The live keys are counted when the store is opened
	// again.
	i.batch.changes = i.batch.changes[:0]
	return i.commitIfFull()
}

// SetLocal writes a local record: an unversioned record outside the key space.
func (i *Import) SetLocal(name, value []byte) error {
	i.begin()
	i.batch.SetLocal(name, value)
	return i.commitIfFull()
}

func (i *Import) begin() {
	if i.batch == nil {
		i.batch = i.store.NewBatch()
		i.batch.importing = true
	}
}

// commitIfFull commits the current batch if it is full.
func (i *Import) commitIfFull() error {
	if i.batch.err != nil || i.batch.b.Len() >= importBatch {
		return i.commit()
	}
	return nil
}

// TrimLeases removes stale lease index entries. Call it after the last Put. An import does not know
// a version's predecessor, so the index still lists keys that were later detached. TrimLeases also
// removes all entries of a lease if the callback known returns false for that lease.
func (i *Import) TrimLeases(known func(lease int64) bool) error {
	if err := i.commit(); err != nil {
		return err
	}
	admitted := 0 // the bytes that may be written before the next call of admit
	return i.store.trimLeased(func(sn *Snapshot, lease int64, key []byte) (bool, error) {
		if admitted -= len(key) + rowOverhead; admitted < 0 {
			if err := i.admit(); err != nil {
				return false, err
			}
			admitted = minMemtableBytes / 2
		}
		if !known(lease) {
			return false, nil
		}
		h, err := sn.Head(key)
		return h.Exists && h.Lease == lease, err
	})
}

// admit waits until Pebble can take a batch without a write stall.
func (i *Import) admit() error {
	s := i.store
	deferred := s.engine.opts.importMemtable > 0
	for i.ctx.Err() == nil && s.failure() == nil {
		if s.current.Load().db.Metrics().MemTable.Size < importMemtables*s.importMemtable && (deferred || !s.nearWriteStall()) {
			return nil
		}
		timeutil.Sleep(i.ctx, importPoll)
	}
	return cmp.Or(s.failure(), i.ctx.Err())
}

func (i *Import) commit() error {
	b := i.batch
	i.batch = nil
	if b == nil {
		return nil
	}
	if err := i.admit(); err != nil {
		b.Close()
		return err
	}
	if err := b.Commit(); err != nil {
		return err
	}
	if e := i.store.engine; e.unflushed.Load() > e.opts.MemtableBudget {
		e.flushLargest()
	}
	return nil
}

// Finish writes the compaction revision and the local records, makes the store
// durable and closes it.
func (i *Import) Finish(compact int64, local map[string][]byte) error {
	i.begin()
	i.batch.SetCompactRevision(compact)
	for _, name := range slices.Sorted(maps.Keys(local)) {
		i.batch.SetLocal([]byte(name), local[name])
	}
	err := i.commit()
	if err == nil {
		err = i.store.flushWithin(i.ctx, i.store.current.Load())
	}
	if err != nil {
		return errors.Join(err, i.Abort())
	}
	return i.store.Close()
}

// Abort cancels the import. The caller must remove the directory.
func (i *Import) Abort() error {
	if i.batch != nil {
		i.batch.Close()
		i.batch = nil
	}
	i.store.markDiscarded() // so that Close does not flush
	return i.store.Close()
}
