package mvcc

import (
	"bytes"
	"context"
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
	budget *newestCacheBudget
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

func newNewestCache(space *newestCacheBudget) *newestCache {
	p := &newestCache{budget: space}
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
	p.budget.used.Add(pg.bytes)
}

func (p *newestCache) removeLocked(pg *page) {
	p.mu.byEnd.Delete(pageAt{end: pg.span.End})
	p.pages.Add(-1)
	p.budget.used.Add(-pg.bytes)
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
	used := p.budget.used.Add(pg.set(newCachedRow(key, mod, value)))
	if pg.unread.Add(1) > maxPageKeys || len(pg.rows) >= maxPageKeys || used > p.budget.limit {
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

// hasSpaceForPage reports whether the memory budget of the newest-version caches allows another
// page. An eighth of the budget is reserved for the growth of existing pages. If the budget is used
// up, hasSpaceForPage evicts idle pages, at most once per pageIdle.
func (e *Engine) hasSpaceForPage() bool {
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

const (
	// manyVersions is the number of puts (the key's Version field) at which a key becomes worth
	// caching.
	manyVersions = 4
	// sampleEvery limits the overhead of deciding what to cache. A scan checks only one in
	// sampleEvery keys for whether it is worth caching. Among the point reads that miss the cache,
	// only one in sampleEvery fills a cache page.
	sampleEvery = 8
	// pagesAtATime limits the number of cache pages that one read fills. pageScanBytes limits the
	// bytes that are read to fill one page.
	pagesAtATime  = 16
	pageScanBytes = 256 << 10
)

// worthCaching reports whether a row is a tombstone or probably has many older versions. Both slow
// down reads from disk.
func worthCaching(row []byte, mod int64) bool {
	v, _ := decodeVersion(row, mod)
	return v.tombstone || v.version >= manyVersions
}

// serves reports whether this cache page is valid for a read through snapshot sn at the given
// revision. If so, it marks the page as recently read, which protects it from eviction.
func (pg *page) serves(sn *Snapshot, at int64) bool {
	if !pg.ready || at < pg.base || pg.drops != sn.meta.drops {
		return false
	}
	// Load before storing, so that concurrent readers do not contend for the CPU cache line.
	if pg.unread.Load() != 0 || pg.idle.Load() {
		pg.unread.Store(0)
		pg.idle.Store(false)
	}
	return true
}

// upTo returns the highest revision that is visible to a read at rev. That is rev itself, or the
// snapshot's last revision if rev is 0 or lies beyond the snapshot.
func (sn *Snapshot) upTo(rev int64) int64 {
	if sn.newest(rev) == 0 {
		return sn.meta.last
	}
	return rev
}

// valueOf returns the version of a cached key that was current at rev, like [Snapshot.seek]. It
// uses the cache entry r if it can. It reads from disk if r has no value, or if r's version is
// newer than rev.
func (sn *Snapshot) valueOf(r *cachedRow, rev int64, noValue bool) (row []byte, mod int64, err error) {
	switch {
	case r.value != nil && r.mod <= sn.upTo(rev):
		return r.value, r.mod, nil
	case noValue:
		return sn.seekHeader(r.key, rev)
	}
	return sn.seek(r.key, rev)
}

// lookUp is like [Snapshot.seek], but tries the cache of newest versions first. For a deleted key
// it may return nil instead of the tombstone.
func (sn *Snapshot) lookUp(key []byte, rev int64) (row []byte, mod int64, err error) {
	if err := sn.readable(rev); err != nil {
		return nil, 0, err
	}
	p := sn.g.newestCache
	if r, known := p.row(sn, key, sn.upTo(rev)); r != nil {
		return sn.valueOf(r, rev, false)
	} else if known {
		return nil, 0, nil
	}
	row, mod, err = sn.seek(key, rev)
	if sn.newest(rev) == 0 && len(row) <= maxCachedValueBytes && worthCaching(row, mod) && p.misses.Add(1)%sampleEvery == 0 {
		sn.g.fillPage(key)
	}
	return row, mod, err
}

func (p *newestCache) row(sn *Snapshot, key []byte, at int64) (_ *cachedRow, known bool) {
	if p.pages.Load() == 0 {
		return nil, false
	}
	p.mu.RLock()
	defer p.mu.RUnlock()
	pg := p.fromLocked(key)
	if pg == nil || !pg.span.Contains(key) {
		return nil, false
	}
	// If the cache page has the key, return the cached version even for a read at an old revision.
	// The caller checks whether that version is too new. If the page lacks the key, the key was
	// absent from revision pg.base on, when the page was filled. It may have existed earlier.
	if i, found := pg.find(key); found && pg.serves(sn, pg.base) {
		return pg.rows[i], true
	}
	return nil, pg.serves(sn, at)
}

// first returns the next subrange to read, which begins at span.Start. If known is true, one cache
// page covers that subrange, and the page's rows within it are appended to rows. Otherwise the
// subrange must be read from disk.
func (p *newestCache) first(sn *Snapshot, span keyspace.Span, at int64, rows []*cachedRow) (part keyspace.Span, _ []*cachedRow, known bool) {
	p.mu.RLock()
	defer p.mu.RUnlock()
	pg := p.fromLocked(span.Start)
	switch {
	case pg == nil || !pg.span.Overlaps(span) || !pg.serves(sn, at):
		return span, rows, false
	case !pg.span.Contains(span.Start):
		return keyspace.Span{Start: span.Start, End: pg.span.Start}, rows, false
	}
	from, _ := pg.find(span.Start)
	to, _ := pg.find(span.End)
	return span.Intersect(pg.span), append(rows, pg.rows[from:to]...), true
}

// list calls fn with the version of each key in span that was current at rev, in ascending key
// order. Unlike [Snapshot.walk], it uses the cache of newest versions, and may omit tombstones.
func (sn *Snapshot) list(ctx context.Context, span keyspace.Span, rev int64, noValues bool, fn visitVersion) error {
	if err := sn.readable(rev); err != nil {
		return err
	}
	var space [maxPageKeys]*cachedRow
	for span = span.Intersect(keyspace.All()); !span.Empty(); {
		part, rows, known := sn.g.newestCache.first(sn, span, sn.upTo(rev), space[:0])
		if !known {
			if more, err := sn.listStored(ctx, part, rev, noValues, fn); err != nil || !more {
				return err
			}
		} else if err := sn.proceed(ctx); err != nil {
			return err
		}
		for _, r := range rows {
			row, mod, err := sn.valueOf(r, rev, noValues)
			more := true
			if row != nil {
				more, err = fn(r.key, mod, row)
			}
			if err != nil || !more {
				return err
			}
		}
		span.Start = part.End
	}
	return nil
}

// listStored scans span on disk. If many keys had old versions to skip, it caches them for later
// reads.
func (sn *Snapshot) listStored(ctx context.Context, span keyspace.Span, rev int64, noValues bool, fn visitVersion) (more bool, err error) {
	seen, withPast, more := 0, 0, true
	err = sn.walkLive(ctx, span, rev, false, noValues, func(key []byte, mod int64, row []byte) (_ bool, err error) {
		if seen%sampleEvery == 0 && len(row) <= maxCachedValueBytes && worthCaching(row, mod) {
			withPast += sampleEvery
		}
		seen++
		more, err = fn(key, mod, row)
		return more, err
	})
	if noValues && sn.g.hasHeaders.Load() {
		// Do not fill the cache after a scan without values. Such a scan sees only the metadata of
		// large versions, so they look small enough to cache. Caching them would read their values
		// from blob files.
		return more, err
	}
	// Fill the cache only if at least a quarter of the scanned keys are worth caching. A range
	// without keys is cached too, because reading it from disk still costs a seek in every Pebble
	// level. An empty cache, however, is not filled for such a range.
	if err != nil || sn.background || 4*withPast < seen || seen == 0 && sn.g.newestCache.pages.Load() == 0 {
		return more, err
	}
	for range min(1+seen/pageKeys, pagesAtATime) {
		if span.Start = sn.g.fillPage(span.Start); span.Start == nil || span.Empty() {
			break
		}
	}
	return more, nil
}

// fillPage caches a page that begins at start, unless it would have to wait for a commit. It
// returns the page's end key, or nil if it added no page.
func (g *generation) fillPage(start []byte) (end []byte) {
	p := g.newestCache
	if !g.store.engine.hasSpaceForPage() || !p.committing.TryLock() {
		return nil
	}
	sn := g.store.NewSnapshot()
	defer sn.Close()
	var begun *page
	if sn.g == g && g.staged.Load() == nil {
		begun = p.begin(start)
	}
	p.committing.Unlock()
	if begun == nil {
		return nil
	}
	filled, read := &page{span: begun.span, ready: true, base: sn.meta.last, drops: sn.meta.drops}, 0
	err := sn.walkLive(context.Background(), begun.span, 0, false, false, func(key []byte, mod int64, row []byte) (bool, error) {
		if len(filled.rows) == pageKeys || read > pageScanBytes {
			filled.span.End = bytes.Clone(key)
			return false, nil
		}
		read += rowBytes + len(key) + len(row)
		if !isTombstone(row) {
			filled.set(newCachedRow(key, mod, row))
		}
		return true, nil
	})
	filled.bytes += int64(pageBytes + len(filled.span.Start) + len(filled.span.End))

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fromLocked(start) != begun {
		return nil
	}
	// Ignore the error here. A read that needs the corrupt data will report it.
	p.removeLocked(begun)
	if err != nil {
		return nil
	}
	for _, r := range begun.rows {
		if filled.span.Contains(r.key) {
			filled.set(r)
		}
	}
	p.addLocked(filled)
	return filled.span.End
}

// begin adds a placeholder cache page for the keys between start and the next page. The placeholder
// collects the writes to those keys while the real page is being filled. begin returns nil if a
// page already covers start.
func (p *newestCache) begin(start []byte) *page {
	p.mu.Lock()
	defer p.mu.Unlock()
	pg := &page{span: keyspace.Span{Start: bytes.Clone(start), End: keyspace.Max()}}
	if next := p.fromLocked(start); next != nil {
		pg.span.End = next.span.Start
	}
	if pg.span.Empty() {
		return nil
	}
	p.addLocked(pg)
	return pg
}
