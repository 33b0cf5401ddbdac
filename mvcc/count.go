package mvcc

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// smallPiece is the number of keys below which a range is scanned again for each count. A larger
// range gets its own bucket in the key counters, which caches its count.
const smallPiece = 64

// countStep is the number of uncounted keys that are scanned in one step. The result of each step
// is saved in the counters, so that concurrent counts of the same keys can use it.
const countStep = 64 << 10

// Count returns the number of live keys in span at rev, or at the newest revision if rev is 0. It
// scans only the edges of the span, and ranges that have not been counted yet.
func (sn *Snapshot) Count(ctx context.Context, span keyspace.Span, rev int64) (int64, error) {
	if err := sn.readable(rev); err != nil {
		return 0, err
	}
	span = span.Intersect(keyspace.All())
	switch {
	case span.Empty():
		return 0, nil
	case span.IsKey():
		return sn.countKey(span.Start, rev)
	}
	if err := sn.loadCounts(ctx); err != nil {
		return 0, err
	}
	n, err := sn.countSpan(ctx, sn.g.counters, span, sn.upTo(rev))
	if err != nil {
		return 0, err
	}
	if invariants {
		scanned, err := sn.countRows(ctx, span, rev)
		assert(err != nil || scanned == n, "counters disagree with the data")
	}
	return n, nil
}

// countSpan counts the live keys of span at revision at. It adds up the counts in c, and scans
// the parts of span that they do not cover.
func (sn *Snapshot) countSpan(ctx context.Context, c *counters, span keyspace.Span, at int64) (int64, error) {
	n, rest, ok := c.tally(span, at, sn.meta.drops)
	if !ok {
		if n, small, err := sn.countSmall(ctx, span, at); small || err != nil {
			return n, err
		}
		return sn.countSpan(ctx, sn.g.pastCounts.at(at, sn.meta.drops), span, at)
	}
	for _, p := range rest {
		k, err := sn.countPiece(ctx, c, p, at)
		if err != nil {
			return 0, err
		}
		n += k
	}
	return n, nil
}

// newest returns 0, which means "read the newest state", if rev is at or above the snapshot's last
// revision. Otherwise it returns rev. This matters for an idle store, whose last revision may be
// below the compaction revision. A read at that last revision would fail as compacted, but a read
// at 0 works.
func (sn *Snapshot) newest(rev int64) int64 {
	if rev >= sn.meta.last {
		return 0
	}
	return rev
}

func (sn *Snapshot) countKey(key []byte, rev int64) (int64, error) {
	row, _, err := sn.lookUp(key, rev)
	if row == nil || err != nil || isTombstone(row) {
		return 0, err
	}
	return 1, nil
}

// countRows counts by reading every key.
func (sn *Snapshot) countRows(ctx context.Context, span keyspace.Span, rev int64) (n int64, err error) {
	err = sn.list(ctx, span, sn.newest(rev), true, func(_ []byte, _ int64, row []byte) (bool, error) {
		if !isTombstone(row) {
			n++
		}
		return true, nil
	})
	return n, err
}

// countPiece counts the live keys of p, a subrange that the key counters do not cover, by scanning
// it. Unless the subrange is small, it saves the result in the counters, so that the next count of
// the same span needs no scan.
func (sn *Snapshot) countPiece(ctx context.Context, c *counters, p piece, at int64) (int64, error) {
	if !p.known {
		cuts, end, n, err := sn.readCuts(ctx, p.span, nil, countStep, at)
		if err != nil {
			return 0, err
		}
		if n >= smallPiece || p.span.Equal(p.whole) {
			c.install(p, keyspace.Span{Start: p.span.Start, End: end}, cuts, at, sn.meta.drops)
		}
		if bytes.Equal(end, p.span.End) {
			return n, nil
		}
		// Check the counters again: a concurrent reader may have counted the rest.
		rest, err := sn.countSpan(ctx, c, keyspace.Span{Start: end, End: p.span.End}, at)
		return n + rest, err
	}
	// The counters know the total of the whole bucket (key range), but p.span covers only a part of
	// that bucket.
	if n, small, err := sn.countSmall(ctx, p.span, at); small || err != nil {
		return n, err
	}
	if p.n > 4*bucketMax {
		// A bulk load left a counter bucket with far too many keys. Only one reader at a time scans
		// and splits such a bucket.
		if !c.cutting.TryLock() {
			return sn.countRows(ctx, p.span, at)
		}
		defer c.cutting.Unlock()
	}
	cuts, _, _, err := sn.readCuts(ctx, p.whole, [][]byte{p.span.Start, p.span.End}, 0, at)
	if err != nil {
		return 0, err
	}
	c.install(p, p.whole, cuts, at, sn.meta.drops)
	var n int64
	for _, k := range cuts {
		if p.span.Contains(k.start) {
			n += k.n
		}
	}
	return n, nil
}

// countSmall counts the live keys of a span, if it has fewer than smallPiece.
func (sn *Snapshot) countSmall(ctx context.Context, span keyspace.Span, at int64) (n int64, small bool, err error) {
	err = sn.list(ctx, span, sn.newest(at), true, func(_ []byte, _ int64, row []byte) (bool, error) {
		if !isTombstone(row) {
			n++
		}
		return n < smallPiece, nil
	})
	return n, n < smallPiece, err
}

// readCuts scans span and divides it into consecutive subranges ([cut]) of up to bucketKeys live
// keys each. The first subrange starts at span.Start. Each key in the argument named at also starts
// a new subrange.
//
// If limit is positive, the scan stops at the end of a subrange once it has seen that many keys.
// The returned subranges cover [span.Start, end) and hold n keys in total.
func (sn *Snapshot) readCuts(ctx context.Context, span keyspace.Span, at [][]byte, limit, rev int64) (cuts []cut, end []byte, n int64, err error) {
	cuts, end = append(cuts, cut{start: span.Start}), span.End
	for len(at) > 0 && bytes.Compare(at[0], span.Start) <= 0 {
		at = at[1:]
	}
	err = sn.list(ctx, span, sn.newest(rev), true, func(key []byte, _ int64, row []byte) (bool, error) {
		for len(at) > 0 && bytes.Compare(at[0], key) <= 0 {
			cuts = append(cuts, cut{start: at[0]})
			at = at[1:]
		}
		if isTombstone(row) {
			return true, nil
		}
		if cuts[len(cuts)-1].n == bucketKeys {
			key = bytes.Clone(key)
			if limit > 0 && n >= limit {
				end = key
				return false, nil
			}
			cuts = append(cuts, cut{start: key})
		}
		cuts[len(cuts)-1].n++
		n++
		return true, nil
	})
	for _, k := range at {
		if bytes.Compare(k, end) < 0 {
			cuts = append(cuts, cut{start: k})
		}
	}
	return cuts, end, n, err
}

// refineKeys is how many keys one step of refineCounters reads.
const refineKeys = 8 * bucketMax

// refineCounters finds a bucket of the key counters that is uncounted or too large, scans a part of
// it, and splits it. It reports whether there was such a bucket.
func (s *Store) refineCounters(ctx context.Context) (more bool, err error) {
	sn := s.NewSnapshot()
	defer sn.Close()
	if sn.err != nil {
		return false, sn.err
	}
	sn.background = true
	p, ok := sn.g.counters.pieceToRefine()
	if !ok {
		return false, nil
	}
	cuts, end, _, err := sn.readCuts(ctx, p.span, nil, refineKeys, sn.meta.last)
	if err != nil {
		return false, err
	}
	sn.g.counters.install(p, keyspace.Span{Start: p.span.Start, End: end}, cuts, sn.meta.last, sn.meta.drops)
	return true, nil
}

const (
	// maxPastCounts is the number of past revisions for which a store caches key counts.
	maxPastCounts = 32
	// pastCountsTTL is how long the counts of a past revision are kept after their last use.
	pastCountsTTL = time.Minute
)

// pastCounts caches key counts for revisions that the store's counters no longer reach. Each page
// of a list counts the rest of its range at the list's revision, which would otherwise take
// quadratic time.
//
// Each revision has counters of its own, which scans fill in. They need no updates, because a
// revision and a value of meta.drops determine the live keys for good.
type pastCounts struct {
	mu sync.Mutex
	// recent is ordered by last use, oldest first.
	recent []pastCount
}

type pastCount struct {
	rev      int64
	drops    uint64
	used     time.Time
	counters *counters
}

// at returns the counters of a revision, which it creates if necessary.
func (p *pastCounts) at(rev int64, drops uint64) *counters {
	p.mu.Lock()
	defer p.mu.Unlock()
	entry := pastCount{rev: rev, drops: drops, used: time.Now()}
	if i := slices.IndexFunc(p.recent, func(c pastCount) bool { return c.rev == rev && c.drops == drops }); i >= 0 {
		entry.counters = p.recent[i].counters
		p.recent = slices.Delete(p.recent, i, i+1)
	} else {
		entry.counters = newCounters(meta{last: rev, drops: drops})
	}
	if p.recent = append(p.recent, entry); len(p.recent) > maxPastCounts {
		p.recent = slices.Delete(p.recent, 0, 1)
	}
	return entry.counters
}

// expire discards the counts that were not used recently.
func (p *pastCounts) expire(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.recent = slices.DeleteFunc(p.recent, func(c pastCount) bool { return now.Sub(c.used) > pastCountsTTL })
}
