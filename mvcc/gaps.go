package mvcc

import (
	"bytes"
	"cmp"
	"slices"
	"sort"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Gaps
//
// Queues and locks leave long runs of deleted keys, which stay on disk as long as their history is
// retained. A scan that has stepped over such a run records it as a gap, and later scans skip it
// (gaps_read.go). The key counters keep the gaps, because they see every key that is created.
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
			if g.rows /= 2; g.worthKeeping() {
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
