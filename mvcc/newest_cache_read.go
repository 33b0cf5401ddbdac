package mvcc

import (
	"bytes"
	"context"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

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
	var room [maxPageKeys]*cachedRow
	for span = span.Intersect(keyspace.All()); !span.Empty(); {
		part, rows, known := sn.g.newestCache.first(sn, span, sn.upTo(rev), room[:0])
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
	if !g.store.engine.roomForPage() || !p.committing.TryLock() {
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
		if read += rowBytes + len(key) + len(row); !isTombstone(row) {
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
	if p.removeLocked(begun); err != nil {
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
