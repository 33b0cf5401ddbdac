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

// present keeps in memory the newest versions of keys that have many and are read, in pages of
// neighbouring keys. On disk such a key lies in every layer of the store, and a read has to get
// past its old versions in each.
//
// # Invariants
//
//  1. Pages do not overlap. A page that is ready has every key of its span that was live at its
//     base or was written since, each with its newest version.
//  2. A batch is in the pages before it is in the database. So for a revision from base on, a key's
//     version is the page's, or an older one that the reader's snapshot has.
//  3. A page takes in batches from before the snapshot that fills it: no commit lies between.
//  4. What changes rows in any other way than by a new revision ends all pages, and counts as a
//     drop. Collection does not: it changes nothing that can be read.
//
// Not chosen: a row on disk for each key's newest version. Every put would write its value twice.
type present struct {
	room *presentRoom
	// committing is held while a batch is committed, and while a page is begun.
	committing sync.Mutex
	// pages counts them, so that a store without any takes no lock. misses counts the gets that
	// would have liked one.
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

// page is guarded by present.mu.
type page struct {
	span  keyspace.Span
	ready bool
	// base and drops are of the snapshot that filled it.
	base  int64
	drops uint64
	rows  []*presentRow
	bytes int64
	// unread counts its writes since it was last read; idle is set until then by a look for room.
	unread atomic.Int32
	idle   atomic.Bool
}

// presentRow is the newest version of a key. It never changes.
type presentRow struct {
	key []byte
	mod int64
	// value is that of the row on disk, nil for a large one.
	value []byte
}

const (
	// pageKeys is how many keys a page begins with. It ends with mostPageKeys, or after so many
	// writes that nobody has read: filling it again costs less than those did.
	pageKeys     = 64
	mostPageKeys = 4 * pageKeys
	// presentValueBytes is the size of the largest value that is kept.
	presentValueBytes = 32 << 10
	// pageBytes and rowBytes are what both take beside keys and values.
	pageBytes = 192
	rowBytes  = 80
	// presentShare is by how much the pages of all stores are smaller than the block cache.
	presentShare = 8
	// pageIdle is for how long a page was not read that has to make room.
	pageIdle = time.Minute
)

func newPresent(room *presentRoom) *present {
	p := &present{room: room}
	p.mu.byEnd = btree.NewG(16, func(a, b pageAt) bool { return bytes.Compare(a.end, b.end) < 0 })
	return p
}

func newPresentRow(key []byte, mod int64, value []byte) *presentRow {
	if len(value) > presentValueBytes {
		return &presentRow{key: bytes.Clone(key), mod: mod}
	}
	both := slices.Concat(key, value)
	return &presentRow{key: both[:len(key):len(key)], mod: mod, value: both[len(key):]}
}

func (r *presentRow) size() int64 { return int64(rowBytes + len(r.key) + len(r.value)) }

func (pg *page) find(key []byte) (at int, found bool) {
	return slices.BinarySearchFunc(pg.rows, key, func(r *presentRow, key []byte) int { return bytes.Compare(r.key, key) })
}

// set returns by how much the page has grown.
func (pg *page) set(r *presentRow) (grown int64) {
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

// fromLocked returns the page that holds a key, or else the next one; nil if there is neither.
func (p *present) fromLocked(key []byte) (found *page) {
	p.mu.byEnd.AscendGreaterOrEqual(pageAt{end: key}, func(at pageAt) bool {
		if !bytes.Equal(at.end, key) {
			found = at.page
		}
		return found == nil
	})
	return found
}

func (p *present) addLocked(pg *page) {
	p.mu.byEnd.ReplaceOrInsert(pageAt{pg.span.End, pg})
	p.pages.Add(1)
	p.room.used.Add(pg.bytes)
}

func (p *present) removeLocked(pg *page) {
	p.mu.byEnd.Delete(pageAt{end: pg.span.End})
	p.pages.Add(-1)
	p.room.used.Add(-pg.bytes)
}

func (p *present) removeIf(goes func(*page) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for pg := p.fromLocked(nil); pg != nil; pg = p.fromLocked(pg.span.End) {
		if goes(pg) {
			p.removeLocked(pg)
		}
	}
}

func (p *present) clear() { p.removeIf(func(*page) bool { return true }) }

// take takes in a batch that is about to be committed.
func (p *present) take(b *Batch) {
	if p.pages.Load() == 0 {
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

func (p *present) written(key []byte, mod int64, value []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pg := p.fromLocked(key)
	if pg == nil || !pg.span.Contains(key) {
		return
	}
	used := p.room.used.Add(pg.set(newPresentRow(key, mod, value)))
	if pg.unread.Add(1) > mostPageKeys || len(pg.rows) >= mostPageKeys || used > p.room.limit {
		p.removeLocked(pg)
	}
}

// presentRoom is the memory for the pages of all stores. Where it is full no page is pushed out
// that is in use: lists of more than fits would fill pages for nothing, again and again.
type presentRoom struct {
	limit int64
	used  atomic.Int64
	// looked is when idle pages were last looked for; nil for never.
	looked atomic.Pointer[time.Time]
}

// roomForPage tells whether another one may be filled. An eighth is left for pages to grow.
func (e *Engine) roomForPage() bool {
	r := &e.presentRoom
	if r.used.Load() < r.limit-r.limit/8 {
		return true
	}
	if last := r.looked.Load(); (last == nil || time.Since(*last) > pageIdle) && r.looked.CompareAndSwap(last, new(time.Now())) {
		for _, s := range e.stores() {
			if g := s.current.Load(); g != nil {
				g.present.removeIf(func(pg *page) bool { return pg.idle.Swap(true) })
			}
		}
	}
	return false
}
