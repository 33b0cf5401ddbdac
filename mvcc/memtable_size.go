package mvcc

import (
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// Memtable sizes
//
// A store's memtable size is chosen when it is opened, and is small on a member with many stores.
// A store with many writes would then flush constantly, and each flush costs several files and
// syncs. Such a store therefore borrows memory from a shared reserve until its writes slow down.

const (
	// A store borrows memory if it writes busyWriteRate bytes per second for borrowAfter. It
	// returns the memory if it averages less than half that rate for returnAfter.
	busyWriteRate = 2 << 20
	borrowAfter   = 400 * time.Millisecond
	returnAfter   = 10 * time.Second
	// All stores together borrow at most the memtable budget divided by reserveDivisor.
	reserveDivisor = 4
)

// memtableBytes returns the memtable size limit for the next store that is opened. The limit
// shrinks with the number of stores. Pebble grows each store's memtables up to the limit and
// charges them to the block cache, so a hundred full-size memtables would leave no space for
// blocks.
func (e *Engine) memtableBytes() uint64 {
	share := e.opts.MemtableBudget / 4 / int64(e.OpenStores()+1)
	return uint64(min(max(share, minMemtableBytes), memtableBytes))
}

// memtableBytesOf returns the memtable size limit for the database in dir, which is about to be
// opened. It is normally the result of [Engine.memtableBytes]. A database with blob files gets
// largeValueMemtableBytes instead, provided that half-full memtables of that size for all stores
// would fit in the budget.
func (e *Engine) memtableBytesOf(dir string) uint64 {
	size := e.memtableBytes()
	if size >= largeValueMemtableBytes || int64(e.OpenStores()+1)*largeValueMemtableBytes/2 > e.opts.MemtableBudget {
		return size
	}
	names, _ := e.fs.List(dir) // a new database has no directory, and Open reports other errors
	if slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, valuesSuffix) }) {
		return largeValueMemtableBytes
	}
	return size
}

// memtableSize is the memtable size limit of one database.
type memtableSize struct {
	// The limit is initial + borrowed bytes.
	initial  int64
	borrowed atomic.Int64
	// The measurement of the write rate began at the time since, when generation.written had the
	// value written. Only the background loop uses these fields.
	since   time.Time
	written int64
}

func (m *memtableSize) limit() int64 { return m.initial + m.borrowed.Load() }

// resizeMemtables adapts the store's memtable size to its write rate. Only the background loop may
// call it. If a change is not possible now, the next call tries again.
func (s *Store) resizeMemtables(now time.Time) {
	g := s.current.Load()
	if g == nil {
		return
	}
	m, written := &g.memtableSize, g.written.Load()
	elapsed, borrowed := now.Sub(m.since), m.borrowed.Load()
	if elapsed < borrowAfter || (borrowed > 0 && elapsed < returnAfter) {
		return
	}
	want := borrowed
	if rate := float64(written-m.written) / elapsed.Seconds(); rate >= busyWriteRate {
		free := s.engine.opts.MemtableBudget/reserveDivisor - s.engine.borrowed.Load()
		want = min(memtableBytes-m.initial, borrowed+free)
	} else if rate < busyWriteRate/2 {
		want = 0
	}
	if want == borrowed || g.setBorrowed(want) {
		m.since, m.written = now, written
	}
}

// setBorrowed changes how many bytes the database borrows for its memtables, and reports success.
func (g *generation) setBorrowed(bytes int64) bool {
	s, m := g.store, &g.memtableSize
	if s.failure() != nil || s.Damage() != nil || !g.acquire() {
		return false
	}
	defer g.release()
	ok, err := g.writer.TrySetLimit(uint64(m.initial + bytes))
	if err != nil {
		s.fail(diskError("resize the memtable", err))
	}
	if ok {
		s.engine.borrowed.Add(bytes - m.borrowed.Swap(bytes))
	}
	return ok
}
