package mvcc

import (
	"errors"
	"fmt"
	"sort"
)

// Import builds a new store from existing history, for a shard that is restored from a snapshot
// file. The store's applied index is 0. An Import is not safe for concurrent use, and its directory
// must not be opened before Finish returns.
type Import struct {
	store    *Store
	batch    *Batch
	rev, sub int64
}

// importBatch bounds a batch of an import, in bytes.
const importBatch = 1 << 20

// NewImport starts to build a store in dir, which must not exist.
func (e *Engine) NewImport(dir string) (*Import, error) {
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
	return &Import{store: s}, nil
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
	return i.store.trimLeased(func(sn *Snapshot, lease int64, key []byte) (bool, error) {
		if !known(lease) {
			return false, nil
		}
		h, err := sn.Head(key)
		return h.Exists && h.Lease == lease, err
	})
}

func (i *Import) commit() error {
	b := i.batch
	i.batch = nil
	if b == nil {
		return nil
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
	err := i.commit()
	if err == nil {
		b := i.store.NewBatch()
		b.SetCompactRevision(compact)
		names := make([]string, 0, len(local))
		for n := range local {
			names = append(names, n)
		}
		sort.Strings(names)
		for _, n := range names {
			b.SetLocal([]byte(n), local[n])
		}
		err = b.Commit()
	}
	if err == nil {
		err = i.store.Flush()
	}
	return errors.Join(err, i.store.Close())
}

// Abort cancels the import. The caller must remove the directory.
func (i *Import) Abort() error {
	if i.batch != nil {
		i.batch.Close()
		i.batch = nil
	}
	return i.store.Close()
}
