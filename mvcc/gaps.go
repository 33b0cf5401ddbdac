package mvcc

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sort"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Gaps
//
// Queues and locks leave long runs of deleted keys, which stay on disk as long as their history is
// retained. A scan that has stepped over such a run records it as a gap, and later scans skip it.
// The key counters keep the gaps, because they see every key that is created.
//
// Invariants:
//  1. No key of a gap is live at any revision from gap.from up to the last batch that the counters
//     have seen. The counters see a batch before any snapshot does, so the gaps that a reader loads
//     after taking its snapshot are valid up to the snapshot's revision.
//  2. Creating a key cuts it out of its gap. A new gap is published only after the keys that were
//     created since the scanned revision have been cut out. Both happen under counters.mu.
//  3. An operation that changes rows without a revision, such as a split or merge, discards all
//     gaps. A gap serves only snapshots with its own meta.drops.
//  4. Published gaps and lists are immutable, so readers take no lock.

const (
	// minGapRows is the number of rows that a scan must have stepped over to record a gap.
	minGapRows = 32
	// seekRows is the cost of skipping a gap, in rows. A gap that saves less is discarded.
	seekRows = 8
	// maxGaps and maxGapKeyBytes limit the number of a store's gaps and the size of their bounds.
	maxGaps        = 256
	maxGapKeyBytes = 2 << 10
)

// gap is a key range without live keys.
type gap struct {
	span  keyspace.Span
	from  int64
	drops uint64
	// rows estimates the number of rows in the range.
	rows int
	// earlier is the largest of the gaps that this one has replaced, or nil. It serves the readers
	// that are slightly behind from, and is valid only within span.
	earlier *gap
}

// at returns the part of the gap that is known to be empty at rev.
func (g *gap) at(rev int64, drops uint64) keyspace.Span {
	switch {
	case drops != g.drops:
	case rev >= g.from:
		return g.span
	case g.earlier != nil && rev >= g.earlier.from:
		return g.span.Intersect(g.earlier.span)
	}
	return keyspace.Span{}
}

// gapList holds gaps that do not overlap, in key order.
type gapList []*gap

// search returns the index of the first gap that ends after key.
func (l gapList) search(key []byte) int {
	return sort.Search(len(l), func(i int) bool { return bytes.Compare(l[i].span.End, key) > 0 })
}

// overlapping returns the bounds of the gaps l[i:j] that overlap span.
func (l gapList) overlapping(span keyspace.Span) (i, j int) {
	i = l.search(span.Start)
	return i, i + sort.Search(len(l)-i, func(n int) bool { return bytes.Compare(l[i+n].span.Start, span.End) >= 0 })
}

// without returns the gaps that remain after the given changes. The two sides of a created key each
// get half of the gap's rows, so a burst of creations leaves few fragments.
func (l gapList) without(changes []liveChange) gapList {
	for _, ch := range changes {
		i := l.search(ch.key)
		if ch.delta < 0 || i == len(l) || !l[i].span.Contains(ch.key) {
			continue
		}
		left, right, created := *l[i], *l[i], keyspace.Key(ch.key).Clone()
		left.span.End, right.span.Start = created.Start, created.End
		var sides gapList
		for _, g := range []*gap{&left, &right} {
			g.rows /= 2
			if g.worthKeeping() {
				sides = append(sides, g)
			}
		}
		l = l.replace(i, i+1, sides)
	}
	return l
}

func (g *gap) worthKeeping() bool {
	return g.rows >= seekRows && !g.span.Empty() && len(g.span.Start)+len(g.span.End) <= maxGapKeyBytes
}

// replace returns a copy of the list with other gaps instead of l[i:j]. If the list overflows, its
// smallest gaps are evicted. The others lose weight, so that gaps which no longer grow make room
// eventually.
func (l gapList) replace(i, j int, with gapList) gapList {
	l = slices.Concat(l[:i], with, l[j:])
	for len(l) > maxGaps {
		for k, g := range l {
			l[k] = new(*g)
			l[k].rows /= 2
		}
		l = slices.DeleteFunc(l, func(g *gap) bool { return !g.worthKeeping() })
	}
	return l
}

// loadGaps returns the current gaps.
func (c *counters) loadGaps() gapList {
	if l := c.gaps.Load(); l != nil {
		return *l
	}
	return nil
}

// addGap records a gap that a scan at revision g.from has found, and joins it with the gaps that it
// overlaps. It does nothing if the changes since that revision are no longer known, or if a scan at
// a later revision has recorded a part of the range.
func (c *counters) addGap(g gap) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g.from < c.mu.floor || g.drops != c.mu.drops || !g.worthKeeping() {
		return
	}
	g.span = g.span.Clone()
	l := c.loadGaps()
	i, j := l.overlapping(g.span)
	for _, old := range l[i:j] {
		if old.from > g.from {
			return
		}
		g.rows += old.rows
		if bytes.Compare(old.span.Start, g.span.Start) < 0 {
			g.span.Start = old.span.Start
		}
		if bytes.Compare(old.span.End, g.span.End) > 0 {
			g.span.End = old.span.End
		}
	}
	if i < j {
		g.earlier = new(*slices.MaxFunc(l[i:j], func(a, b *gap) int { return cmp.Compare(a.rows, b.rows) }))
		g.earlier.earlier = nil
	}
	c.gaps.Store(new(l.replace(i, j, gapList{&g}.without(c.newerLocked(g.from)))))
}

const (
	// longRunRows is the number of rows after which a scan records an unfinished run of deleted
	// keys. At the end of a long scan, the counters may no longer know what was created meanwhile.
	longRunRows = 4096
	// measuredKeys is the number of keys for which a scan asks its iterator how many rows it has
	// stepped over. That reveals the rows that garbage collection has deleted but Pebble still
	// holds. For later keys, the scan counts only tombstones, which is cheaper. It must be less
	// than readAheadFrom, when the iterator passes to another goroutine.
	measuredKeys = 8
)

// walkLive is like [Snapshot.walk], but may omit tombstones. It skips the known gaps (gaps.go), and
// records the gaps that it finds.
func (sn *Snapshot) walkLive(ctx context.Context, span keyspace.Span, rev int64, desc, noValues bool, fn visitVersion) error {
	span = span.Intersect(keyspace.All())
	if err := sn.readable(rev); err != nil || span.Empty() {
		return err
	}
	f := &gapFinder{sn: sn, span: span, rev: sn.upTo(rev), desc: desc, fn: fn}
	f.live = f.buf[:0]
	gaps := sn.g.counters.loadGaps()
	i, j := gaps.overlapping(span)
	for n := range j - i {
		g := gaps[i+n]
		if desc {
			g = gaps[j-1-n]
		}
		skip := g.at(f.rev, sn.meta.drops).Intersect(span)
		if skip.Empty() {
			continue
		}
		if invariants {
			_ = sn.walk(ctx, skip, rev, false, true, func(_ []byte, _ int64, row []byte) (bool, error) {
				assert(isTombstone(row), "live key in a gap")
				return true, nil
			})
		}
		before := span
		if desc {
			before.Start, span.End = skip.End, skip.Start
		} else {
			before.End, span.Start = skip.Start, skip.End
		}
		if err := sn.walkWith(ctx, before, rev, desc, noValues, f.visit, f); err != nil || f.stopped {
			return err
		}
		f.rows += seekRows
	}
	if err := sn.walkWith(ctx, span, rev, desc, noValues, f.visit, f); err != nil || f.stopped {
		return err
	}
	f.endRun(nil)
	return nil
}

// gapFinder passes the versions of a scan to fn, and records the long runs between live keys.
type gapFinder struct {
	sn   *Snapshot
	span keyspace.Span
	rev  int64
	desc bool
	fn   visitVersion
	// stopped is set once fn has ended the scan.
	stopped bool
	// live is the last live key, and is empty before the first one. rows is the cost of the scan
	// since then.
	live []byte
	buf  [96]byte
	rows int
	// it is the scan's current iterator, which has returned the given number of keys. steps is the
	// number of its steps that have been accounted for.
	it          *pebble.Iterator
	keys, steps int
}

// begin is called with each iterator that the scan opens.
func (f *gapFinder) begin(it *pebble.Iterator) { f.it, f.keys, f.steps = it, 0, 0 }

// advanced is called when the iterator has reached the next key, or its end.
func (f *gapFinder) advanced() {
	if f.keys++; f.keys > measuredKeys {
		f.rows++
		return
	}
	steps := iteratorSteps(f.it)
	f.rows, f.steps = f.rows+steps-f.steps, steps
}

func (f *gapFinder) visit(key []byte, mod int64, row []byte) (bool, error) {
	f.advanced()
	if !isTombstone(row) {
		f.endRun(key)
		f.live = append(f.live[:0], key...)
	} else if f.rows >= longRunRows {
		f.endRun(key)
	}
	more, err := f.fn(key, mod, row)
	f.stopped = !more
	return more, err
}

// endRun records the range between the last live key and key as a gap, if it was expensive to scan.
// A nil key stands for the end of the scanned span.
func (f *gapFinder) endRun(key []byte) {
	rows := f.rows
	f.rows = 0
	if rows < minGapRows {
		return
	}
	span, below, above := f.span, f.live, key
	if f.desc {
		below, above = above, below
	}
	if len(below) > 0 {
		span.Start = keyspace.Key(below).End
	}
	if len(above) > 0 {
		span.End = above
	}
	f.sn.g.counters.addGap(gap{span: span, from: f.rev, drops: f.sn.meta.drops, rows: rows})
}
