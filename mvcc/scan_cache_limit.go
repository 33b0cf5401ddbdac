package mvcc

import "sync"

// bulkReads limits the growth of the block cache during full scans of pinned stores. Pebble cannot
// bypass the cache, so one scan of a large store would fill the whole cache of an otherwise idle
// member. While any pin exists, the cache grows by at most bulkCacheGrowth. Only unused capacity is
// reserved, so a full cache is not affected.
type bulkReads struct {
	mu      sync.Mutex
	pins    int
	release func()
}

// bulkCacheGrowth is in bytes. It leaves space for the blocks that other reads use frequently.
const bulkCacheGrowth = 32 << 20

// begin registers a pin. The first pin reserves the unused cache capacity.
func (b *bulkReads) begin(e *Engine) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pins++; b.pins > 1 {
		return
	}
	// Memtables are charged to the cache.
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

// end unregisters a pin. The last pin releases the reservation.
func (b *bulkReads) end() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pins--; b.pins == 0 && b.release != nil {
		b.release()
		b.release = nil
	}
}
