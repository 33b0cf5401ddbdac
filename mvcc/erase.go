package mvcc

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/kvd-io/kvd/internal/pebbleutil"
	"github.com/kvd-io/kvd/internal/timeutil"
)

// eraseBlobsTimeout bounds the rewriting of blob files. Pebble picks the file with the most garbage
// first, so a busy store could postpone a file with a single deleted value forever.
const eraseBlobsTimeout = 10 * time.Minute

// deletionTimeout limits how long Erase waits for reads to release the files that it has replaced,
// so that Pebble can delete them.
const deletionTimeout = time.Minute

// Erase physically removes discarded data from disk. It is like Reclaim, but removes even the
// smallest amount of garbage. If it succeeds, the store's files hold no value of compacted history
// or of a removed key range, and no deleted local record. It waits for the reads that still use the
// old files.
//
// Erase fails while a [Pin] is open, a shard merge or a copy is in progress, or disk space is
// lacking. It can be repeated later.
func (s *Store) Erase(ctx context.Context) error {
	g, err := s.acquire()
	if err != nil {
		return err
	}
	defer g.release()
	target := g.published.Load().compact
	if err := s.Reclaim(ctx); err != nil {
		return err
	}
	if err := s.checkNoCopies(g); err != nil {
		return err
	}
	switch {
	case g.staged.Load() != nil, g.collected.Load() < target, len(g.sweeps.list()) > 0:
		return errors.New("a split or merge is in progress")
	case g.db.Metrics().Snapshots.Count > 0:
		return errors.New("a snapshot or backup is reading the store")
	case g.garbage.sharing.Load() != nil:
		return errors.New("there is not enough disk space to copy the files that are shared with another shard")
	}
	if err := g.inTurn(ctx, g.erase); err != nil {
		return err
	}
	if s.current.Load() != g {
		return errors.New("the store was closed or replaced meanwhile")
	}
	return s.checkNoCopies(g)
}

func (g *generation) erase(ctx context.Context) error {
	s := g.store
	if err := pebbleutil.CheckSpace(s.engine.fs, s.dir, tablesSize(g.db.Metrics())); err != nil {
		return err
	}
	defer g.slots.hurry()()
	if err := s.flushWithin(ctx, g); err != nil {
		return err
	}
	if err := pebbleutil.EraseDeletedRows(g.db, Comparer, func() error { return g.compactTables(ctx, false) }); err != nil {
		return fmt.Errorf("rewrite tables: %w", err)
	}
	if err := g.eraseBlobs(ctx); err != nil {
		return fmt.Errorf("rewrite blob files: %w", err)
	}
	return g.awaitDeletion(ctx)
}

// eraseBlobs rewrites the blob files that contain garbage at the time of the call. It does not wait
// for files that gain garbage later.
func (g *generation) eraseBlobs(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, eraseBlobsTimeout)
	defer cancel()
	first, err := g.blobsWithGarbage()
	if err != nil {
		return err
	}
	replaced := func() bool {
		now, err := g.blobsWithGarbage()
		for number := range now {
			if first[number] {
				return false
			}
		}
		return err == nil
	}
	// Lift any pause on blob file rewrites. Rewrites pause when one frees nothing, which can happen
	// after Pebble has cut a key range out of a table (an excise). Such tables have been compacted
	// by now, so a rewrite can free space again.
	g.store.rewrites.futileAt.Store(nil)
	if err := g.rewriteBlobs(ctx, 0, replaced); err != nil || replaced() {
		return err
	}
	return errors.New("a rewrite failed or freed nothing")
}

// blobsWithGarbage returns the numbers of the blob files with a value that no table refers to.
func (g *generation) blobsWithGarbage() (map[uint64]bool, error) {
	version, held, err := holdVersion(g.db, g.db.DebugCurrentVersion)
	if err != nil {
		return nil, err
	}
	referenced, files := map[uint64]uint64{}, map[uint64]bool{}
	for level := range version.Levels {
		for t := range version.Levels[level].All() {
			for _, ref := range t.BlobReferences {
				referenced[uint64(ref.FileID)] += ref.ValueSize
			}
		}
	}
	for f := range version.BlobFiles.All() {
		if referenced[uint64(f.FileID)] < f.Physical.ValueSize {
			files[uint64(f.Physical.FileNum)] = true
		}
	}
	return files, held.Close()
}

// awaitDeletion waits until Pebble has deleted the files that are obsolete at the time of the call.
// Pebble keeps such files for the reads and compactions that began earlier. awaitDeletion does not
// wait for files that become obsolete later, because a busy store always has some.
func (g *generation) awaitDeletion(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, deletionTimeout)
	defer cancel()
	replaced, err := g.unlistedFiles()
	for err == nil && len(replaced) > 0 {
		if !timeutil.Sleep(ctx, reclaimPoll) {
			return fmt.Errorf("a read or compaction still uses a replaced file: %w", ctx.Err())
		}
		var now map[string]bool
		now, err = g.unlistedFiles()
		maps.DeleteFunc(replaced, func(name string, _ bool) bool { return !now[name] })
	}
	return err
}

// unlistedFiles returns the names of the tables and blob files that are on disk but not in Pebble's
// current set of live files. They have been replaced, or are still being written.
func (g *generation) unlistedFiles() (map[string]bool, error) {
	fs := g.store.engine.fs
	names, err := fs.List(fs.PathJoin(g.store.dir, g.name))
	if err != nil {
		return nil, diskError("list", err)
	}
	files := map[string]bool{}
	for _, name := range names {
		if strings.HasSuffix(name, tableSuffix) || strings.HasSuffix(name, valuesSuffix) {
			files[name] = true
		}
	}
	version, held, err := holdVersion(g.db, g.db.DebugCurrentVersion)
	if err != nil {
		return nil, err
	}
	for level := range version.Levels {
		for t := range version.Levels[level].All() {
			delete(files, t.TableBacking.DiskFileNum.String()+tableSuffix)
		}
	}
	for f := range version.BlobFiles.All() {
		delete(files, f.Physical.FileNum.String()+valuesSuffix)
	}
	return files, held.Close()
}
