package mvcc

import (
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/internal/pebbleutil"
	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// baseMemtables is the size limit of Pebble's base level, in full-size memtables. Each
	// compaction of level 0 rewrites that whole level, so the limit must shrink with the flushes.
	// With memtables of 512 KiB, a store that grows to 240 MiB compacts 6.4 bytes per byte written.
	// It compacts 11.3 with a limit of maxBaseBytes, and 8.7 with a limit of 8 memtables.
	baseMemtables = 16
	maxBaseBytes  = 64 << 20
)

// memtableSize is the size limit of a database's memtables. It is fixed when the database opens.
//
// A store of small values gets memtables of as little as half the full size, and collects
// correspondingly more of them in level 0. Its compactions therefore rewrite the same number of
// bytes as with the full size. On a member with 8 shards, the memtables then take 58 instead of 96
// MiB. Large values need the full size, because each flush adds a blob file.
type memtableSize struct {
	// full determines the sizes of level 0 and the base level. actual is Pebble's limit.
	full, actual int64
}

// configure sets the memtable size limit in o, and the base level size that suits it.
//
// The base level size is not part of the storage format. If a database is opened with a smaller one
// than before, Pebble adds a level above the existing ones, and moves at most maxBaseBytes down.
func (m memtableSize) configure(o *pebble.Options) {
	o.MemTableSize = uint64(m.actual)
	o.LBaseMaxBytes = min(baseMemtables*m.full, maxBaseBytes)
}

// extraLayers returns how many level 0 sublevels the database collects in addition to maxLayers.
func (m memtableSize) extraLayers() int64 { return maxLayers*m.full/m.actual - maxLayers }

// memtableSizeOf returns the memtable size for the database in dir, which is about to be opened.
//
// The size shrinks with the number of stores. Pebble grows each store's memtables up to the limit
// and charges them to the block cache, so a hundred of the largest memtables would leave no space
// for blocks. A database with blob files gets at least largeValueMemtableBytes, provided that
// half-full memtables of that size for all stores would fit in the budget.
func (e *Engine) memtableSizeOf(dir string) memtableSize {
	names, _ := e.fs.List(dir) // a new database has no directory, and Open reports other errors
	has := func(suffix string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, suffix) })
	}
	clamp := func(bytes int64) int64 { return min(max(bytes, minMemtableBytes), memtableBytes) }

	stores := int64(e.OpenStores() + 1)
	share := e.opts.MemtableBudget / 4 / stores
	full := clamp(share)
	switch large := has(valuesSuffix); {
	case large && stores*largeValueMemtableBytes/2 <= e.opts.MemtableBudget:
		full = max(full, largeValueMemtableBytes)
	case !large && has(tableSuffix): // An empty store may yet receive large values.
		return memtableSize{full: full, actual: clamp(share / 2)}
	}
	return memtableSize{full: full, actual: full}
}

// Spare memtables
//
// Pebble keeps a database's last flushed memtable for reuse. These spares would be two thirds of
// all memtable memory, so the background loop frees them.
//
// In the Go heap, freeing a spare saves no memory (see [pebbleutil.FreeSpareMemtable]), and its
// replacement creates garbage. There, spares are kept while all memtables of the process, including
// the Raft log's, fit in the memtable budget. Beyond that, they displace cached blocks. Even a
// nearly idle store has a spare of 256 KiB, so the spares of 300 stores take 75 MiB of the cache.

// keepsSpares reports whether spare memtables should be left for Pebble to reuse.
func (e *Engine) keepsSpares() bool {
	return pebbleutil.InHeap && pebbleutil.MemtableBytes() <= uint64(e.opts.MemtableBudget)
}

// spareLifetime is how long a flushed memtable is kept for reuse while large values arrive at a
// high rate. Memtables then fill so quickly that the page faults of allocating a new one would cost
// noticeable CPU.
const spareLifetime = time.Second

const (
	// After a flush, the background loop checks a store in each of its next spareRounds iterations
	// for a spare memtable (one that Pebble keeps for reuse). A reader can hold a memtable for
	// longer, so all stores are also checked every allSparesEvery iterations.
	spareRounds    = 8
	allSparesEvery = 128
)

// flushedRecently reports whether this iteration (round) of the background loop should check the
// store for a spare memtable to free. Checking thousands of idle stores in every iteration would
// take a tenth of an idle member's CPU time.
func (s *Store) flushedRecently(round int) bool {
	if s.spareChecks.Load() > 0 {
		s.spareChecks.Add(-1)
		return true
	}
	return round%allSparesEvery == 0
}

// freeSpareMemtable frees the store's spare memtable, unless it is likely to be reused soon.
func (s *Store) freeSpareMemtable(now time.Time) {
	g, err := s.acquire()
	if err != nil {
		return
	}
	defer g.release()
	if !s.engine.writeRate.active(now) || time.Duration(timeutil.MonoOf(now)-g.slots.pacer.flushed.Load()) >= spareLifetime {
		pebbleutil.FreeSpareMemtable(g.db)
	}
}
