package mvcc

import "sync"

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
	room := e.cache.MaxSize() - e.cache.Size() - bulkCacheGrowth
	for _, s := range e.stores() {
		if g := s.current.Load(); g != nil && g.acquire() {
			m := g.db.Metrics()
			room -= int64(m.MemTable.Size + m.MemTable.ZombieSize)
			g.release()
		}
	}
	if room > 0 {
		b.release = e.cache.Reserve(int(room))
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
