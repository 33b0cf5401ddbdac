package mvcc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Reclaiming disk space
//
// Deleting a row only writes a tombstone. The row's space is freed when a compaction merges the
// two, and the space of a large value when its blob file is deleted or rewritten. Pebble starts
// compactions only in response to writes, so a store that takes few writes would keep its garbage
// forever. Such a store is compacted manually: on request (Store.Reclaim), and in the background.
// Either way the work is proportional to what it frees.

const (
	// reclaimInterval is how often the background goroutine looks for disk space to reclaim. A
	// store counts as quiet if less than quietBytes were written to it in that time. Pebble does
	// not compact a quiet store, so its garbage needs a manual compaction.
	reclaimInterval = 2 * time.Second
	quietBytes      = 256 << 10
	// minGarbageBytes is how much new garbage a store with few writes must accumulate before the
	// background goroutine flushes its memtable to reclaim the space.
	minGarbageBytes = 64 << 10
	// droppedTimeout applies when a key range was removed from a store that receives many writes.
	// The store waits this long before it runs a manual compaction to free the range's disk space.
	droppedTimeout = time.Minute
	// reclaimRetry is how long to wait after a failed attempt to reclaim disk space, such as on a
	// full disk.
	reclaimRetry = 30 * time.Second
	// reclaimChunkBytes bounds one manual compaction, and with it the extra disk space that it
	// needs and the time for which it delays Close.
	reclaimChunkBytes = 64 << 20
	reclaimPoll       = 10 * time.Millisecond
	// tableStatsTimeout limits the wait for table statistics. A busy store keeps creating tables,
	// so the wait might otherwise never end.
	tableStatsTimeout = 5 * time.Second
)

// effort holds the thresholds that decide whether reclaiming space is worth the work.
type effort struct {
	// Tables are compacted if they take at most cheapBytes, or if the garbage is at least
	// tableShare of their size.
	cheapBytes int64
	tableShare float64
	// Blob files are rewritten until garbage makes up at most the fraction blobShare of their
	// values.
	blobShare float64
}

var (
	backgroundEffort = effort{cheapBytes: 4 << 20, tableShare: 0.125, blobShare: 0.1}
	requestedEffort  = effort{cheapBytes: 64 << 20, tableShare: 0.02, blobShare: 0.01}
)

// garbage tracks the data that was deleted from a store's database and may still take disk space.
type garbage struct {
	// These counters cover the time since the last manual compaction. rows and bytes count what
	// garbage collection has deleted. drops counts the finished cleanups of key ranges that were
	// removed from the store. Pebble's own compactions may already have freed some of that space.
	rows, bytes, drops atomic.Int64
	// declined is how many bytes of garbage there were when a manual compaction was last skipped as
	// not worthwhile. The background goroutine does not count those bytes as new garbage.
	declined atomic.Int64
	// examined is set once background reclamation has checked for garbage that was left from before
	// the store was opened.
	examined atomic.Bool
	// requested is set while a call of Reclaim is unfinished, even if its caller has given up.
	requested atomic.Bool
	// sharing is non-nil while the store's blob files are hard-linked with those of other stores,
	// as after a split. It holds the disk space that is attributed to this store (sharing.go).
	sharing atomic.Pointer[blobCharges]
	// turn is a semaphore that allows only one Reclaim or Erase operation on the database at a
	// time.
	turn chan struct{}

	// Only the background goroutine that reclaims disk space uses the remaining fields. The field
	// written is the number of bytes that had been written to the database at that goroutine's last
	// check.
	written                               int64
	droppedAt, failedAt, sharingCheckedAt time.Time
}

// Reclaim frees the disk space of compacted history, and of key ranges that were removed from the
// store. It returns when the files are deleted. Files that an open snapshot uses are deleted when
// the snapshot is closed. If ctx ends first, the work continues in the background.
//
// If the store shares blob files with other stores and the disk has enough free space, Reclaim
// copies the store's values into files of its own. Apart from that, a large store is not rewritten
// for a negligible gain, and a store without garbage is not written to at all.
func (s *Store) Reclaim(ctx context.Context) error {
	g, err := s.acquire()
	if err != nil {
		return err
	}
	defer g.release()
	g.garbage.requested.Store(true)
	for target := g.published.Load().compact; g.collected.Load() < target || len(g.sweeps.list()) > 0; {
		if err := errors.Join(ctx.Err(), s.isOpen(), s.Damage()); err != nil {
			return err
		}
		if done, err := s.Collect(ctx, CollectLimits{}); err != nil {
			return err
		} else if done {
			break
		}
	}
	return g.reclaim(ctx, requestedEffort)
}

func (g *generation) reclaim(ctx context.Context, e effort) error {
	return g.inTurn(ctx, func(usable context.Context) error { return g.reclaimNow(usable, e) })
}

// inTurn waits until no other reclamation or erasure of the database is in progress, calls run in a
// new goroutine, and waits for the result. If ctx ends first, inTurn returns but run continues,
// because a manual compaction must not be canceled (see whileUsable). The caller must hold a
// reference to g.
func (g *generation) inTurn(ctx context.Context, run func(usable context.Context) error) error {
	s := g.store
	if err := errors.Join(ctx.Err(), s.isOpen(), s.failure(), s.Damage()); err != nil {
		return err
	}
	select {
	case g.garbage.turn <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	g.refs.Add(1)
	done := make(chan error, 1)
	go func() {
		defer g.release()
		defer func() { <-g.garbage.turn }()
		usable, cancel := g.whileUsable()
		defer cancel()
		err := run(usable)
		if err != nil && usable.Err() != nil {
			err = context.Cause(usable)
		}
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// reclaimNow frees disk space by compacting the tables and rewriting the blob files. The thresholds
// in e decide whether each step is worthwhile.
func (g *generation) reclaimNow(ctx context.Context, e effort) (err error) {
	s, w := g.store, &g.garbage
	if e == requestedEffort {
		w.requested.Store(false)
		defer func() {
			if err != nil {
				w.requested.Store(true)
			}
		}()
	}
	defer g.slots.hurry()()

	rows, bytes, drops := w.rows.Load(), w.bytes.Load(), w.drops.Load()
	if rows > 0 || drops > 0 {
		if err := s.flushWithin(ctx, g); err != nil {
			return err
		}
	}
	// Wait for the table statistics: Pebble counts the tombstones of a new table in the background.
	began := time.Now()
	if err := g.await(ctx, func() bool { return g.hasTableStats() || time.Since(began) >= tableStatsTimeout }); err != nil {
		return err
	}
	var declined int64
	var sharing *blobCharges
	m, split := g.db.Metrics(), drops > 0 || w.sharing.Load() != nil
	if split {
		sharing = g.mayShare(m, e)
	}
	regroup := split && sharing == nil && g.shouldRegroup(m)
	if drops > 0 || regroup || e.worthCompacting(m, rows, bytes) {
		if err := g.compactTables(ctx, regroup); err != nil {
			return err
		}
	} else if m.Keys.TombstoneCount > 0 {
		// The compaction was skipped, so do not subtract this garbage from the counters. The next
		// attempt must still see it.
		declined, rows, bytes = bytes, 0, 0
	}
	if sharing == nil {
		if err := g.rewriteBlobs(ctx, e.blobShare, func() bool { return blobGarbage(g.db.Metrics()) <= e.blobShare }); err != nil {
			return err
		}
	}
	if err := g.await(ctx, g.obsoleteFilesDeleted); err != nil {
		return err
	}
	w.sharing.Store(sharing)
	w.rows.Add(-rows)
	w.bytes.Add(-bytes)
	w.drops.Add(-drops)
	w.declined.Store(declined)
	w.examined.Store(true)
	return nil
}

func (g *generation) obsoleteFilesDeleted() bool {
	m := g.db.Metrics()
	return m.Table.ObsoleteCount == 0 && m.BlobFiles.ObsoleteCount == 0
}

// hasTableStats reports whether Pebble has loaded the statistics of all tables.
func (g *generation) hasTableStats() bool {
	levels, err := g.db.SSTables()
	unknown := func(t pebble.SSTableInfo) bool { return t.TableStats.NumEntries == 0 }
	return err == nil && !slices.ContainsFunc(slices.Concat(levels...), unknown)
}

// worthCompacting reports whether a manual compaction of a database would free enough space. Pebble
// estimates that space from the number of tombstones and the average row size. The estimate is too
// low if a few large values were deleted among many small ones. It is therefore corrected with rows
// and bytes, the amounts that garbage collection has deleted.
func (e effort) worthCompacting(m *pebble.Metrics, rows, bytes int64) bool {
	tombstones := int64(m.Keys.TombstoneCount)
	if tombstones == 0 {
		return false
	}
	garbage := float64(m.Table.Garbage.PointDeletionsBytesEstimate + m.Table.Garbage.RangeDeletionsBytesEstimate)
	if rows > 0 {
		garbage = max(garbage, float64(bytes)*float64(min(tombstones, rows))/float64(rows))
	}
	tables := tablesSize(m)
	return tables <= e.cheapBytes || garbage >= e.tableShare*float64(tables)
}

// compactTables moves all tombstones to the bottom level, where they and the rows that they delete
// are dropped. With regroup, it also copies scattered large values into new blob files.
func (g *generation) compactTables(ctx context.Context, regroup bool) error {
	g.store.rewrites.regrouping.Store(regroup)
	defer g.store.rewrites.regrouping.Store(false)
	levels, err := g.db.SSTables()
	if err != nil {
		return diskError("list tables", err)
	}
	bounds, size := [][]byte{{localPrefix, terminator}}, uint64(0)
	toRegroup := map[int][]pebble.SSTableInfo{} // tables to regroup, by the index of their key range in bounds
	for _, t := range levels[len(levels)-1] {
		if size >= reclaimChunkBytes {
			bounds, size = append(bounds, slices.Clone(t.Smallest.UserKey)), 0
		}
		size += t.Size
		if regroup {
			toRegroup[len(bounds)-1] = append(toRegroup[len(bounds)-1], t)
			size += uint64(g.layout.deepTableBytes()) // estimate of the table's values in blob files
		}
	}
	bounds = append(bounds, []byte{rowsEnd, terminator})
	for i := range bounds[1:] {
		if err := g.checkReplacedFiles(); err != nil {
			return err
		}
		if err := g.markScattered(toRegroup[i]); err != nil {
			return err
		}
		if err := g.db.Compact(ctx, bounds[i], bounds[i+1], false); err != nil {
			return diskError("compact tables", err)
		}
	}
	return nil
}

// rewriteBlobs makes Pebble rewrite blob files until they hold at most the given fraction of
// garbage. It returns as soon as the callback returns true, or when rewrites are paused.
func (g *generation) rewriteBlobs(ctx context.Context, share float64, enough func() bool) error {
	rewrites := &g.store.rewrites
	var full error
	done := func() bool {
		if enough() || rewrites.paused() {
			return true
		}
		full = g.checkReplacedFiles()
		return full != nil
	}
	if done() {
		return full
	}
	rewrites.target.Store(&share)
	defer rewrites.target.Store(nil)
	// Pebble looks for compactions to start after each flush, even an empty one.
	if _, err := g.db.AsyncFlush(); err != nil {
		return diskError("flush", err)
	}
	if err := g.await(ctx, done); err != nil {
		return err
	}
	return full
}

// checkReplacedFiles returns an error if rewriting more files could fill the disk. A rewrite
// normally frees more than it takes, so it must run even on a nearly full disk. During a long read,
// however, the replaced files cannot be deleted.
func (g *generation) checkReplacedFiles() error {
	m := g.db.Metrics()
	if held := int64(m.Table.ZombieSize + m.BlobFiles.ZombieSize); held > reclaimChunkBytes && !g.hasFreeSpace(held) {
		return fmt.Errorf("mvcc: not enough disk space to rewrite more files while reads use %d MiB of replaced files; try again later", held>>20)
	}
	return nil
}

// hasFreeSpace reports whether the disk has the given number of free bytes, or cannot tell.
func (g *generation) hasFreeSpace(bytes int64) bool {
	disk, err := g.store.engine.fs.GetDiskUsage(g.store.dir)
	return err != nil || int64(disk.AvailBytes) >= bytes
}

// blobGarbage returns the fraction of the value bytes in blob files that no table refers to.
func blobGarbage(m *pebble.Metrics) float64 {
	b := &m.BlobFiles
	if b.ReferencedValueSize >= b.ValueSize {
		return 0
	}
	return float64(b.ValueSize-b.ReferencedValueSize) / float64(b.ValueSize)
}

// await blocks until the condition is true.
func (g *generation) await(ctx context.Context, met func() bool) error {
	for delay := timeutil.NewBackoff(time.Millisecond, reclaimPoll); !met(); {
		delay.Wait(ctx)
		if err := errors.Join(ctx.Err(), g.store.Damage()); err != nil {
			return err
		}
	}
	return nil
}

// whileUsable returns a context that is canceled when the store closes or fails. The context's
// cause is ErrClosed or the store's failure.
//
// Pebble panics if it is granted a slot for a manual compaction that was canceled while it waited.
// The database is therefore unregistered from the compaction scheduler before the context is
// canceled. A closed or failed store needs no more compactions.
func (g *generation) whileUsable() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(context.Background())
	go func() {
		cause := ErrClosed
		select {
		case <-g.store.closing:
		case <-g.store.failing:
			cause = g.store.failure()
		case <-ctx.Done():
			return
		}
		g.slots.Unregister()
		cancel(cause)
	}()
	return ctx, func() { cancel(nil) }
}

// reclaimLoop periodically reclaims the disk space of the stores that need it, one store at a time,
// until the engine closes.
func (k *background) reclaimLoop() {
	tick := time.NewTicker(reclaimInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-k.ctx.Done():
			return
		}
		for _, s := range k.engine.stores() {
			s.reclaimIfDue(k.ctx, time.Now())
		}
	}
}

// reclaimIfDue reclaims a store's space if that is due. It is cheap if there is nothing to do.
func (s *Store) reclaimIfDue(ctx context.Context, now time.Time) {
	g, err := s.acquire()
	if err != nil {
		return
	}
	defer g.release()
	g.pastCounts.expire(now)
	e, due := g.reclaimDue(now)
	if !due || s.failure() != nil || s.Damage() != nil {
		return
	}
	w := &g.garbage
	switch err := g.reclaim(ctx, e); {
	case err == nil:
		w.droppedAt = time.Time{}
	case errors.Is(err, ErrClosed) || ctx.Err() != nil:
	default:
		w.failedAt = now
		s.engine.log.Warn("could not reclaim disk space; will retry", zap.String("dir", s.dir), zap.Error(err))
	}
}

// reclaimDue reports whether the background goroutine should reclaim the database's disk space now,
// and returns the thresholds to use.
func (g *generation) reclaimDue(now time.Time) (effort, bool) {
	w := &g.garbage
	written, dropped := g.written.Load(), w.drops.Load() > 0
	quiet := written-w.written < quietBytes
	w.written = written
	if !dropped || w.droppedAt.IsZero() {
		w.droppedAt = now
	}
	switch {
	case g.awaitsSiblings(now), now.Sub(w.failedAt) < reclaimRetry, len(g.sweeps.list()) > 0:
		return effort{}, false
	case (dropped || w.sharing.Load() != nil) && !w.requested.Load() && g.store.siblingSends() && !g.mustFreeOwnFiles():
		return effort{}, false
	case dropped && (now.Sub(w.droppedAt) >= droppedTimeout || g.shortOfSpace()):
		return backgroundEffort, true
	case g.collected.Load() < g.published.Load().compact:
		return effort{}, false
	case w.requested.Load():
		return requestedEffort, true
	case g.sharingEnds(now):
		return backgroundEffort, true
	case !quiet:
		// The store receives many writes, so Pebble compacts it regularly. Those compactions also
		// remove any garbage that is left from before the store was opened.
		w.examined.Store(true)
		return effort{}, false
	}
	return backgroundEffort, dropped || !w.examined.Load() || w.bytes.Load()-w.declined.Load() >= minGarbageBytes
}

// shouldRegroup reports whether a store that was split should copy its large values into new blob
// files in key order. The alternative is to rewrite each file separately, which keeps the number of
// files and their blocks.
func (g *generation) shouldRegroup(m *pebble.Metrics) bool {
	b := &m.BlobFiles
	if g.layout != largeValues && compressesWell(m) {
		return false // The values compress well, and would grow in the small blocks of a compaction.
	}
	// No old file is deleted until nearly all values are copied. Leave most of the space to writes.
	return b.LiveCount > regroupedValueFiles && g.hasFreeSpace(4*referencedBytes(m))
}

// markScattered makes the next manual compaction rewrite the bottom-level tables whose values are
// spread over too many blob files. Pebble rewrites a bottom-level table only if a higher level
// overlaps it. To create that overlap, markScattered writes a dummy tombstone in each such table's
// key range, for a row that cannot exist.
func (g *generation) markScattered(tables []pebble.SSTableInfo) error {
	b := g.db.NewBatch()
	defer b.Close()
	for _, t := range tables {
		if len(t.GetBlobReferenceFiles()) <= regroupedValueFiles {
			continue
		}
		if err := b.Delete(unusedRowBefore(t.Largest.UserKey), nil); err != nil {
			return diskError("mark a table for compaction", err)
		}
	}
	return diskError("mark tables for compaction", g.db.Apply(b, pebble.NoSync))
}

// unusedRowBefore returns a row key that is never stored. If row is a version of a key, the result
// sorts just before all versions of that key. Otherwise it sorts just after the versions of all
// keys.
func unusedRowBefore(row []byte) []byte {
	if key, _, ok := decodeVersionKey(row); ok {
		return appendPrefix(nil, key)
	}
	return appendPrefix(nil, keyspace.Max())
}
