package mvcc

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/google/btree"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// newestCache is an in-memory cache of the newest versions of keys. It holds keys that clients read
// and that have many versions. Such keys are slow to read from disk: they appear in every Pebble
// level, and a read must skip their old versions in each level. The cache consists of pages, each
// for a range of adjacent keys.
//
// # Invariants
//
//  1. Pages do not overlap. A page is filled from a snapshot at some revision (page.base). It then
//     has the newest version of every key in its range that was live at that revision or has been
//     written since.
//  2. A batch is applied to the pages before it is applied to the database. A read at or above
//     page.base therefore needs either the cached version, or an older version that is in the
//     reader's snapshot.
//  3. No batch commits between taking the snapshot that fills a page and registering the page for
//     updates, so the page misses no write.
//  4. An operation that changes rows without a new revision, such as DropSpan, clears the cache and
//     increments meta.drops. Garbage collection is exempt, because it changes nothing that is
//     readable.
//
// The alternative, a separate row on disk for each key's newest version, would make every put write
// its value twice.
type newestCache struct {
	room *newestCacheBudget
	// committing is held while a batch is committed, and while a new cache page takes its snapshot
	// and registers for updates. The page therefore misses no write.
	committing sync.Mutex
	// pages is the number of cache pages. It lets a read of an empty cache avoid the lock. Writes
	// must not rely on it, because it is briefly too low while a page is replaced. misses counts
	// the point reads of keys that are worth caching but were not cached.
	pages, misses atomic.Int64

	mu struct {
		sync.RWMutex
		byEnd *btree.BTreeG[pageAt]
	}
}

type pageAt struct {
	end []byte
	*page
}

// page holds the cached versions of a range of adjacent keys. It is guarded by newestCache.mu.
type page struct {
	span  keyspace.Span
	ready bool
	// base is the last revision of the snapshot that filled the page. drops is that snapshot's
	// meta.drops, which changes when a key range is removed or merged in. The page serves only
	// snapshots with the same value.
	base  int64
	drops uint64
	rows  []*cachedRow
	bytes int64
	// unread counts the writes since the page was last read. idle is set by an eviction pass and
	// cleared by a read. The next pass evicts pages that are still idle.
	unread atomic.Int32
	idle   atomic.Bool
}

// cachedRow is the cached newest version of a key. It is immutable: a write replaces it with a new
// cachedRow.
type cachedRow struct {
	key []byte
	mod int64
	// value is the encoded version as on disk, or nil if it exceeds maxCachedValueBytes.
	value []byte
}

const (
	// pageKeys is the number of keys in a new cache page. A page is evicted when it grows to
	// maxPageKeys keys. It is also evicted after maxPageKeys writes without a read, because
	// refilling such a page on demand is cheaper than keeping it up to date.
	pageKeys    = 64
	maxPageKeys = 4 * pageKeys
	// maxCachedValueBytes is the size of the largest value that the cache of newest versions holds.
	maxCachedValueBytes = 32 << 10
	// pageBytes and rowBytes are the memory overhead of a page and of a row.
	pageBytes = 192
	rowBytes  = 80
	// cacheBudgetDivisor limits the caches of newest versions, for all stores together, to
	// 1/cacheBudgetDivisor of the block cache size.
	cacheBudgetDivisor = 8
	// pageIdle is how long a page must go unread before it is evicted from a full cache.
	pageIdle = time.Minute
)

func newNewestCache(room *newestCacheBudget) *newestCache {
	p := &newestCache{room: room}
	p.mu.byEnd = btree.NewG(16, func(a, b pageAt) bool { return bytes.Compare(a.end, b.end) < 0 })
	return p
}

func newCachedRow(key []byte, mod int64, value []byte) *cachedRow {
	if len(value) > maxCachedValueBytes {
		return &cachedRow{key: bytes.Clone(key), mod: mod}
	}
	both := slices.Concat(key, value)
	return &cachedRow{key: both[:len(key):len(key)], mod: mod, value: both[len(key):]}
}

func (r *cachedRow) size() int64 { return int64(rowBytes + len(r.key) + len(r.value)) }

func (pg *page) find(key []byte) (at int, found bool) {
	return slices.BinarySearchFunc(pg.rows, key, func(r *cachedRow, key []byte) int { return bytes.Compare(r.key, key) })
}

// set inserts or replaces a row, and returns the change in the page's size in bytes.
func (pg *page) set(r *cachedRow) (grown int64) {
	grown = r.size()
	if at, found := pg.find(r.key); found {
		grown -= pg.rows[at].size()
		pg.rows[at] = r
	} else {
		pg.rows = slices.Insert(pg.rows, at, r)
	}
	pg.bytes += grown
	return grown
}

// fromLocked returns the page that holds a key, or else the following page, or nil if there is
// neither.
func (p *newestCache) fromLocked(key []byte) (found *page) {
	p.mu.byEnd.AscendGreaterOrEqual(pageAt{end: key}, func(at pageAt) bool {
		if !bytes.Equal(at.end, key) {
			found = at.page
		}
		return found == nil
	})
	return found
}

func (p *newestCache) addLocked(pg *page) {
	p.mu.byEnd.ReplaceOrInsert(pageAt{pg.span.End, pg})
	p.pages.Add(1)
	p.room.used.Add(pg.bytes)
}

func (p *newestCache) removeLocked(pg *page) {
	p.mu.byEnd.Delete(pageAt{end: pg.span.End})
	p.pages.Add(-1)
	p.room.used.Add(-pg.bytes)
}

func (p *newestCache) removeIf(goes func(*page) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for pg := p.fromLocked(nil); pg != nil; pg = p.fromLocked(pg.span.End) {
		if goes(pg) {
			p.removeLocked(pg)
		}
	}
}

func (p *newestCache) clear() { p.removeIf(func(*page) bool { return true }) }

// take applies a batch to the cached pages, just before the batch is committed.
func (p *newestCache) take(b *Batch) {
	p.mu.RLock()
	empty := p.mu.byEnd.Len() == 0
	p.mu.RUnlock()
	if empty {
		return
	}
	if b.importing || b.staging != nil || len(b.drops) > 0 {
		p.clear()
		return
	}
	for rows := b.b.Reader(); ; {
		kind, row, value, more, err := rows.Next()
		if err != nil {
			p.clear()
		}
		if !more {
			return
		}
		if key, mod, ok := decodeVersionKey(row); ok && kind == pebble.InternalKeyKindSet {
			p.written(key, mod, value)
		}
	}
}

func (p *newestCache) written(key []byte, mod int64, value []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pg := p.fromLocked(key)
	if pg == nil || !pg.span.Contains(key) {
		return
	}
	used := p.room.used.Add(pg.set(newCachedRow(key, mod, value)))
	if pg.unread.Add(1) > maxPageKeys || len(pg.rows) >= maxPageKeys || used > p.room.limit {
		p.removeLocked(pg)
	}
}

// newestCacheBudget is the memory budget that the newestCache pages of all stores share. A new page
// never evicts a page that is in use, because range reads that are larger than the cache would then
// thrash it.
type newestCacheBudget struct {
	limit int64
	used  atomic.Int64
	// looked is the time of the last eviction pass, or nil.
	looked atomic.Pointer[time.Time]
}

// roomForPage reports whether the memory budget of the newest-version caches allows another page.
// An eighth of the budget is reserved for the growth of existing pages. If the budget is used up,
// roomForPage evicts idle pages, at most once per pageIdle.
func (e *Engine) roomForPage() bool {
	r := &e.newestCacheBudget
	if r.used.Load() < r.limit-r.limit/8 {
		return true
	}
	if last := r.looked.Load(); (last == nil || time.Since(*last) > pageIdle) && r.looked.CompareAndSwap(last, new(time.Now())) {
		for _, s := range e.stores() {
			if g := s.current.Load(); g != nil {
				g.newestCache.removeIf(func(pg *page) bool { return pg.idle.Swap(true) })
			}
		}
	}
	return false
}
