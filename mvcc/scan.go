package mvcc

import (
	"context"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// checkEvery is the number of rows between a scan's checks for cancellation.
const checkEvery = 256

// scanOptions returns the iterator options for a scan of [lower, upper).
func scanOptions(lower, upper []byte) *pebble.IterOptions {
	return &pebble.IterOptions{KeyTypes: pebble.IterKeyTypePointsOnly, LowerBound: lower, UpperBound: upper}
}

// rows returns a new iterator over the snapshot's data. The bounds in opts must be encoded row
// keys.
func (sn *Snapshot) rows(opts *pebble.IterOptions) (*pebble.Iterator, error) {
	if sn.err != nil {
		return nil, sn.err
	}
	it, err := sn.it.Clone(pebble.CloneOptions{IterOptions: opts})
	return it, diskError("open iterator", err)
}

// scanRows calls fn on every row of [lower, upper).
func (sn *Snapshot) scanRows(lower, upper []byte, fn func(*pebble.Iterator) error) error {
	it, err := sn.rows(scanOptions(lower, upper))
	if err != nil {
		return err
	}
	for valid := it.First(); valid && err == nil; valid = it.Next() {
		err = fn(it)
	}
	if err == nil {
		err = diskError("scan", it.Error())
	}
	// Iteration errors are checked with it.Error, so Close's result can be ignored.
	_ = it.Close()
	return err
}

// proceed returns an error if ctx is done or the store is closing.
func (sn *Snapshot) proceed(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return sn.store.isOpen()
}

// prefixEnd returns the first key after all keys with the prefix p. The first byte of p must not be
// 0xff.
func prefixEnd(p []byte) []byte {
	end := append([]byte(nil), p...)
	for i := len(end) - 1; i >= 0; i-- {
		if end[i]++; end[i] != 0 {
			return end[:i+1]
		}
	}
	return end
}

// bulkReads limits the growth of the block cache while a [Pin] is used to scan a whole store.
// Pebble cannot bypass the cache, so one scan of a large store would fill the whole cache of an
// otherwise idle member.
//
// While any Pin is open, the cache grows by at most bulkCacheGrowth. bulkReads enforces that by
// reserving the rest of the cache's unused capacity. A cache that is already full has no unused
// capacity, and is not affected.
type bulkReads struct {
	mu      sync.Mutex
	pins    int
	release func()
}

// bulkCacheGrowth is the number of bytes by which the block cache may grow during full scans of
// stores. It leaves space for the blocks that other reads use frequently.
const bulkCacheGrowth = 32 << 20

// begin records that a [Pin] was opened for a full scan. If it is the only open Pin, begin reserves
// the block cache's unused capacity, so that the scan cannot fill it.
func (b *bulkReads) begin(e *Engine) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pins++; b.pins > 1 {
		return
	}
	// Pebble charges memtables to the block cache, so subtract their size from the unused capacity
	// too.
	space := e.cache.MaxSize() - e.cache.Size() - bulkCacheGrowth
	for _, s := range e.stores() {
		if g := s.current.Load(); g != nil && g.acquire() {
			m := g.db.Metrics()
			space -= int64(m.MemTable.Size + m.MemTable.ZombieSize)
			g.release()
		}
	}
	if space > 0 {
		b.release = e.cache.Reserve(int(space))
	}
}

// end records that a [Pin] was closed. When the last Pin is closed, end releases the reserved block
// cache capacity.
func (b *bulkReads) end() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pins--; b.pins == 0 && b.release != nil {
		b.release()
		b.release = nil
	}
}
