package mvcc

import (
	"time"

	"github.com/kvd-io/kvd/internal/base/monotime"
	"github.com/kvd-io/kvd/internal/disk/pebblemem"
)

// Spare memtables
//
// Pebble keeps a database's last flushed memtable for reuse. These spares would be two thirds of
// all memtable memory, so the background loop frees them.
//
// In the Go heap, freeing a spare saves no memory (see [pebblemem.FreeSpareMemtable]), and its
// replacement creates garbage. There, spares are kept while all memtables of the process, including
// the Raft log's, fit in the memtable budget. Beyond that, they displace cached blocks. Even a
// nearly idle store has a spare of 256 KiB, so the spares of 300 stores take 75 MiB of the cache.

// keepsSpares reports whether spare memtables should be left for Pebble to reuse.
func (e *Engine) keepsSpares() bool {
	return pebblemem.InHeap && pebblemem.MemtableBytes() <= uint64(e.opts.MemtableBudget)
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
	if !s.engine.writeRate.active(now) || time.Duration(monotime.Of(now)-g.slots.pacer.flushed.Load()) >= spareLifetime {
		pebblemem.FreeSpareMemtable(g.db)
	}
}
