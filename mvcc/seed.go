package mvcc

import (
	"errors"
	"fmt"
	"os"
	"sort"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// partialSuffix marks a directory under construction. It is renamed once it is complete and
// durable. Leftover directories with this suffix are deleted.
const partialSuffix = ".tmp"

// Checkpoint creates a copy of the store in dir, which must not exist. The copy has the state of
// some instant during the call. It uses hard links, so it takes almost no time or disk space. When
// Checkpoint returns, the copy is durable and can be opened like any store.
func (s *Store) Checkpoint(dir string) error {
	if exists, err := s.engine.exists(dir); err != nil || exists {
		if err == nil {
			err = os.ErrExist
		}
		return diskError("checkpoint to "+dir, err)
	}
	return s.checkpoint(dir, nil, func() error { return nil })
}

// Seed creates the initial store of a child shard in dir, during a split. The new store has the
// parent's keys in the span keep, with their history and the parent's compaction revision. It has
// only the given local records, and its applied index is 0. The keys in keep must not change during
// the call.
//
// The argument last becomes the new store's last revision, capped at the parent's last revision. It
// must be at least the largest revision of the keys in keep. It must also be below every revision
// in the child's Raft log.
//
// A replica may call Seed long after the other replicas. The child's log may then already have
// entries. The parent may also have been compacted meanwhile, so the new store may have a larger
// compaction revision than the other replicas' stores.
//
// Seed does nothing if dir exists. The directory appears under that name only when it is complete
// and durable, even after a crash. Seed leaves the store open, and the next Open of dir returns it.
func (e *Engine) Seed(dir string, parent *Store, keep keyspace.Span, last int64, local map[string][]byte) error {
	if !keyspace.All().ContainsSpan(keep) || keep.Empty() {
		return fmt.Errorf("mvcc: seed of %s", keep)
	}
	if exists, err := e.exists(dir); err != nil || exists {
		return diskError("seed "+dir, err)
	}
	headers, headersEnd := headerBounds(keep)
	spans := []pebble.CheckpointSpan{
		{Start: headers, End: headersEnd},
		{Start: appendPrefix(nil, keep.Start), End: appendPrefix(nil, keep.End)},
		{Start: []byte{indexPrefix, terminator}, End: []byte{rowsEnd, terminator}},
	}
	counts := parent.countsWithin(keep)
	// The child shard's keys are unavailable until its replicas have created their stores, so pause
	// compactions to finish sooner.
	e.scheduler.rest()
	var child *Store
	err := parent.checkpoint(dir, spans, func() (err error) {
		// Remove the parent's other keys from the copy now, while its syncs are still deferred.
		// Doing so later would take about six sequential syncs.
		child, err = e.trimmed(dir, keep, last, local, counts)
		return err
	})
	if err != nil {
		if child != nil {
			err = errors.Join(err, child.Close())
		}
		return err
	}
	return e.keepAhead(dir, child)
}

func (e *Engine) exists(path string) (bool, error) {
	_, err := e.fs.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// checkpoint copies the store to a temporary directory, calls finish to modify the copy, and
// renames it to dir.
func (s *Store) checkpoint(dir string, spans []pebble.CheckpointSpan, finish func() error) error {
	g, err := s.acquire()
	if err != nil {
		return err
	}
	defer g.release()
	// A checkpoint does not include the memtables.
	if err := s.flush(g); err != nil {
		return err
	}
	fs := s.engine.fs
	if err := makeDirs(fs, fs.PathDir(dir)); err != nil {
		return err
	}
	defer fs.end(dir)
	if err := fs.begin(dir); err != nil {
		return err
	}
	if err := g.files.CheckSizes(); err != nil {
		return err
	}
	var opts []pebble.CheckpointOption
	if spans != nil {
		opts = append(opts, pebble.WithRestrictToSpans(spans))
	}
	if err := g.db.Checkpoint(fs.PathJoin(dir, firstGeneration), opts...); err != nil {
		return diskError("checkpoint", err)
	}
	if err := finish(); err != nil {
		return err
	}
	if err := fs.complete(dir); err != nil {
		return err
	}
	return syncDir(fs, fs.PathDir(dir))
}

// trimmed opens the copy of a parent shard's store, and removes everything that does not belong to
// the child shard. It leaves the store open, because reopening it would take as long as all the
// other work.
func (e *Engine) trimmed(dir string, keep keyspace.Span, last int64, local map[string][]byte, counts []bucket) (*Store, error) {
	s := e.newStore(dir)
	s.seed.Store(true)
	if err := s.open(); err != nil {
		return nil, fmt.Errorf("mvcc: open seed: %w", err)
	}
	if err := s.trim(keep, last, local, counts); err != nil {
		return nil, errors.Join(fmt.Errorf("mvcc: trim seed: %w", err), s.Close())
	}
	s.seed.Store(false)
	return s, nil
}

func (s *Store) trim(keep keyspace.Span, last int64, local map[string][]byte, counts []bucket) error {
	if err := s.trimRows(keep, last, local, counts); err != nil {
		return err
	}
	inside := func(_ *Snapshot, _ int64, key []byte) (bool, error) { return keep.Contains(key), nil }
	if err := s.trimLeased(inside); err != nil {
		return fmt.Errorf("lease index: %w", err)
	}
	if err := s.Flush(); err != nil {
		return err
	}
	return s.current.Load().load()
}

// trimRows turns a copy of a parent shard's store into the child's store, during a split. It
// deletes the rows outside the given span. It replaces the parent's local records with the given
// records, and with the key counts if those are known.
//
// The revision index entries of the deleted keys are left to a background cleanup (sweep). Deleting
// them here would take too long: there may be one entry per version in the parent, and the child's
// keys are unavailable until its store is ready.
func (s *Store) trimRows(keep keyspace.Span, last int64, local map[string][]byte, counts []bucket) error {
	g := s.current.Load()
	b := g.db.NewBatch()
	// Closing a batch cannot fail in a way that matters.
	defer func() { _ = b.Close() }()
	data := appendPrefix(nil, keyspace.Min())
	dataEnd := appendPrefix(nil, keyspace.Max())
	headers, headersEnd := headerBounds(keep)
	for _, r := range [][2][]byte{
		{[]byte{localPrefix, terminator}, headers},
		{headersEnd, data},
		{data, appendPrefix(nil, keep.Start)},
		{appendPrefix(nil, keep.End), dataEnd},
	} {
		if Comparer.Compare(r[0], r[1]) < 0 {
			if err := b.DeleteRange(r[0], r[1], nil); err != nil {
				return diskError("drop range", err)
			}
		}
	}
	names := make([]string, 0, len(local))
	for n := range local {
		names = append(names, n)
	}
	sort.Strings(names)
	for _, n := range names {
		if err := b.Set(appendLocalKey(nil, []byte(n)), local[n], nil); err != nil {
			return diskError("write local record", err)
		}
	}
	m := *g.published.Load()
	m.drops++
	sweeps := sweepsOutside(g.sweeps.list(), keep, m.last, m.drops)
	if err := errors.Join(b.Set(sweepKey, appendSweeps(nil, sweeps), nil), b.Delete(stagedKey, nil)); err != nil {
		return diskError("write sweeps", err)
	}
	m.applied, m.last = 0, min(m.last, last)
	if err := b.Set(metaKey, appendMeta(nil, &m), nil); err != nil {
		return diskError("write store record", err)
	}
	if counts != nil {
		k := savedCounts{rev: m.last, holds: max(m.last, g.touched.Load()), drops: m.drops, buckets: counts}
		if err := b.Set(appendLocalKey(nil, countsRecord), appendCounts(nil, &k), nil); err != nil {
			return diskError("write counts", err)
		}
	}
	if err := g.db.Apply(b, pebble.NoSync); err != nil {
		return diskError("commit", err)
	}
	g.wrote(b.Len())
	g.sweeps.set(sweeps)
	g.published.Store(&m)
	return nil
}
