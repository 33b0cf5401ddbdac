package mvcc

import (
	"bytes"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

const (
	// bucketKeys is the number of live keys in a new bucket. A bucket that grows beyond bucketMax
	// is split.
	bucketKeys = 512
	bucketMax  = 2 * bucketKeys
	// changeLogMax and changeLogBytes limit the number of entries and the key bytes in the
	// counters' in-memory log of recently created and deleted keys.
	changeLogMax   = 4096
	changeLogBytes = 256 << 10
)

// liveChange records that a key was created (delta 1) or deleted (delta -1) at a revision.
type liveChange struct {
	rev   int64
	key   []byte
	delta int64
}

// bucket holds the number of live keys in one key range, from its start key to the start key of the
// next bucket.
type bucket struct {
	start []byte // first key of the bucket; never modified
	n     int64
	known bool
	// id changes whenever the bucket is split, merged or replaced, but not when [counters.apply]
	// adjusts n. [counters.install] uses it to detect that a scan's result is stale.
	id uint64
}

// counters holds the number of live keys per key range in memory, so that a count only scans the
// edges of its range. Each committed batch updates them. After a restart they are loaded from the
// store (saved_counts.go). A range without a saved count is filled in by the first scan that counts
// it.
//
// Invariants:
//  1. The buckets cover the whole key space without gap or overlap.
//  2. A known bucket's count includes every change passed to apply. It may be one batch ahead of
//     the readable data.
//  3. log holds every change above the revision floor, in order. For a revision L >= floor, the
//     count at L is the current count minus the changes above L. Conversely, adding those changes
//     to a count from a snapshot at L gives the current count.
//
// An immutable tree of buckets per published state would need no log. However, it would allocate
// for every created key, and could not count at a slightly older revision, as every paginated list
// does.
type counters struct {
	// cutting is held by a reader while it splits an oversized bucket, so that only one reader does
	// so at a time.
	cutting sync.Mutex
	// gaps holds ranges without live keys (gaps.go). It is replaced only while mu is held.
	gaps atomic.Pointer[gapList]

	mu struct {
		sync.Mutex
		buckets  []bucket
		log      []liveChange
		logBytes int
		floor    int64
		drops    uint64
		lastID   uint64
		// fence is the key range that a shard merge is copying into this store, if any. The copied
		// keys must not be counted yet. So no bucket (counted key range) crosses the bounds of this
		// range, and the scan of a bucket outside the range never sees those keys.
		fence keyspace.Span
		// needsRefinement is set if refineCounters may have work: an uncounted or oversized bucket.
		needsRefinement bool
	}
}

// newCounters returns the key counters for a store whose metadata record is m. A store without
// revisions is known to be empty. Otherwise the counts are unknown until the saved counts are
// loaded or a scan counts the keys.
func newCounters(m meta) *counters {
	c := &counters{}
	empty := m.last == 0
	c.mu.buckets = []bucket{{start: keyspace.Min(), known: empty}}
	c.mu.needsRefinement = !empty
	c.mu.floor = m.last
	c.mu.drops = m.drops
	return c
}

// apply adds key creations and deletions to the counts of live keys. The changes must be in
// revision order.
func (c *counters) apply(changes []liveChange) {
	if len(changes) == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if gaps := c.loadGaps(); len(gaps) > 0 {
		c.gaps.Store(new(gaps.without(changes)))
	}
	for _, ch := range changes {
		b := &c.mu.buckets[c.findLocked(ch.key)]
		if b.known {
			b.n += ch.delta
			assert(b.n >= 0, "bucket with fewer than no keys")
			c.mu.needsRefinement = c.mu.needsRefinement || b.n > bucketMax
		}
		ch.key = bytes.Clone(ch.key)
		c.mu.log = append(c.mu.log, ch)
		c.mu.logBytes += len(ch.key)
	}
	if len(c.mu.log) > changeLogMax || c.mu.logBytes > changeLogBytes {
		c.truncateLocked()
	}
}

// truncateLocked discards the older half of the log of key changes, or the whole log if it is far
// over its limit.
func (c *counters) truncateLocked() {
	keep := len(c.mu.log) / 2
	if c.mu.logBytes > 2*changeLogBytes || len(c.mu.log) > 2*changeLogMax {
		keep = 0 // a single batch exceeds the limit
	}
	cut := len(c.mu.log) - keep
	c.mu.floor = c.mu.log[cut-1].rev
	c.mu.log = append(make([]liveChange, 0, changeLogMax/2+keep), c.mu.log[cut:]...)
	c.mu.logBytes = 0
	for _, ch := range c.mu.log {
		c.mu.logBytes += len(ch.key)
	}
}

// findLocked returns the index of the bucket whose key range contains key.
func (c *counters) findLocked(key []byte) int {
	i := sort.Search(len(c.mu.buckets), func(i int) bool {
		return bytes.Compare(c.mu.buckets[i].start, key) > 0
	})
	return max(i-1, 0)
}

// spaceEnd is the end of the last bucket.
var spaceEnd = keyspace.Max()

// spanLocked returns the key range whose live keys bucket i counts.
func (c *counters) spanLocked(i int) keyspace.Span {
	s := keyspace.Span{Start: c.mu.buckets[i].start, End: spaceEnd}
	if i+1 < len(c.mu.buckets) {
		s.End = c.mu.buckets[i+1].start
	}
	return s
}

// newerLocked returns the logged key creations and deletions whose revisions are above rev.
func (c *counters) newerLocked(rev int64) []liveChange {
	i := sort.Search(len(c.mu.log), func(i int) bool { return c.mu.log[i].rev > rev })
	return c.mu.log[i:]
}

// piece is a subrange of a counted span that the cached counts do not cover, and that must
// therefore be scanned.
type piece struct {
	// span is the key range to scan. It is inside one bucket of the key counters, and the field
	// whole is that bucket's key range.
	span, whole keyspace.Span
	id          uint64
	// n is the number of live keys in the whole bucket that contains span. It is valid only if
	// known is true.
	known bool
	n     int64
}

// tally counts the live keys of span at revision rev, as far as the cached counts allow. n is the
// sum of the buckets that have a count and are entirely inside span. rest holds the other subranges
// of span, which the caller must scan.
//
// ok is false if the cached counts cannot be used, which happens in two cases:
//   - The log of key changes does not reach back to rev.
//   - A key range was removed or merged in since the caller took its snapshot. The argument drops,
//     which is that snapshot's meta.drops, reveals this.
func (c *counters) tally(span keyspace.Span, rev int64, drops uint64) (n int64, rest []piece, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if rev < c.mu.floor || drops != c.mu.drops {
		return 0, nil, false
	}
	var counted []keyspace.Span
	first := c.findLocked(span.Start)
	for i := first; i < len(c.mu.buckets); i++ {
		b := &c.mu.buckets[i]
		if bytes.Compare(b.start, span.End) >= 0 {
			break
		}
		whole := c.spanLocked(i)
		if inside := (i > first || bytes.Equal(b.start, span.Start)) && bytes.Compare(whole.End, span.End) <= 0; !b.known || !inside {
			rest = append(rest, piece{span: whole.Intersect(span), whole: whole, id: b.id, known: b.known, n: b.n})
			continue
		}
		n += b.n
		if k := len(counted) - 1; k >= 0 && bytes.Equal(counted[k].End, whole.Start) {
			counted[k].End = whole.End
		} else {
			counted = append(counted, whole)
		}
	}
	for _, ch := range c.newerLocked(rev) {
		i := sort.Search(len(counted), func(i int) bool { return bytes.Compare(ch.key, counted[i].End) < 0 })
		if i < len(counted) && counted[i].Contains(ch.key) {
			n -= ch.delta
		}
	}
	return n, rest, true
}

// cut is a scanned range that will become a bucket: its start key, and its number of live keys at
// the scan's revision.
type cut struct {
	start []byte
	n     int64
}

// install caches the key counts that a scan of span has found. span is a part of the bucket
// (counted key range) that p refers to. cuts divides span into subranges, and each subrange becomes
// a new bucket. rev and drops are the revision and the meta.drops value of the scanned snapshot.
//
// install does nothing if the counts are stale. That is the case if the bucket was replaced during
// the scan, or if the log of key changes no longer reaches back to rev.
func (c *counters) install(p piece, span keyspace.Span, cuts []cut, rev int64, drops uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if rev < c.mu.floor || drops != c.mu.drops || len(cuts) == 0 {
		return
	}
	i := c.findLocked(span.Start)
	old, whole := c.mu.buckets[i], c.spanLocked(i)
	left, right := !bytes.Equal(whole.Start, span.Start), !bytes.Equal(whole.End, span.End)
	if old.id != p.id || !whole.ContainsSpan(span) || (old.known && left && right) {
		return
	}
	made := make([]bucket, 0, len(cuts)+2)
	if left {
		made = append(made, bucket{start: old.start})
	}
	first := len(made)
	for _, k := range cuts {
		made = append(made, bucket{start: bytes.Clone(k.start), n: k.n, known: true})
	}
	last := len(made)
	if right {
		made = append(made, bucket{start: bytes.Clone(span.End)})
	}
	for _, ch := range c.newerLocked(rev) {
		if !span.Contains(ch.key) {
			continue
		}
		j := sort.Search(last-first, func(j int) bool { return bytes.Compare(made[first+j].start, ch.key) > 0 })
		made[first+j-1].n += ch.delta
	}
	if old.known && (left || right) {
		remainder := old.n
		for _, b := range made[first:last] {
			remainder -= b.n
		}
		k := 0
		if right {
			k = last
		}
		made[k].n, made[k].known = remainder, true
	}
	c.replaceLocked(i, i+1, made)
}

// replaceLocked replaces buckets[i:j] with the given buckets, and assigns each of those a new ID.
func (c *counters) replaceLocked(i, j int, made []bucket) {
	for k := range made {
		c.mu.lastID++
		made[k].id = c.mu.lastID
		assert(!made[k].known || made[k].n >= 0, "bucket with fewer than no keys")
		c.mu.needsRefinement = c.mu.needsRefinement || !made[k].known || made[k].n > bucketMax
	}
	tail := append([]bucket(nil), c.mu.buckets[j:]...)
	c.mu.buckets = append(append(c.mu.buckets[:i], made...), tail...)
	c.mergeLocked()
}

// mergeLocked combines small adjacent buckets (counted key ranges). It does so only if there are
// about four times as many buckets as the number of live keys requires, or more.
func (c *counters) mergeLocked() {
	var keys int64
	for i := range c.mu.buckets {
		keys += c.mu.buckets[i].n
	}
	if int64(len(c.mu.buckets)) < 64+4*keys/bucketKeys {
		return
	}
	merged := c.mu.buckets[:1]
	for _, b := range c.mu.buckets[1:] {
		last := &merged[len(merged)-1]
		if last.known == b.known && last.n+b.n <= bucketKeys && !c.fencedLocked(b.start) {
			last.n += b.n
			c.mu.lastID++
			last.id = c.mu.lastID
			continue
		}
		merged = append(merged, b)
	}
	clear(c.mu.buckets[len(merged):])
	c.mu.buckets = merged
}

// drop records that all keys of span were removed from the store after revision rev. drops is the
// store's new count of such removals (meta.drops).
func (c *counters) drop(span keyspace.Span, rev int64, drops uint64) {
	c.replace(span, true, rev, drops)
}

// absorb records that a shard merge added the keys of span to the store at revision rev. The span's
// key count is unknown until the span is scanned.
func (c *counters) absorb(span keyspace.Span, rev int64, drops uint64) {
	c.replace(span, false, rev, drops)
}

// stage records that, at revision rev, a shard merge began to copy the versions of span into this
// store. The span counts as empty until the merge completes.
func (c *counters) stage(span keyspace.Span, rev int64, drops uint64) {
	c.mu.Lock()
	c.mu.fence = span.Clone()
	c.mu.Unlock()
	c.replace(span, true, rev, drops)
}

// unstage records that a shard merge is no longer copying a key range into this store.
func (c *counters) unstage() {
	c.mu.Lock()
	c.mu.fence = keyspace.Span{}
	c.mu.Unlock()
}

// fencedLocked reports whether key is the start or the end of the key range that a shard merge is
// copying into this store. Two buckets that meet at such a key must not be combined.
func (c *counters) fencedLocked(key []byte) bool {
	return !c.mu.fence.Empty() && (bytes.Equal(key, c.mu.fence.Start) || bytes.Equal(key, c.mu.fence.End))
}

// replace discards the key counts of span, and covers span with a single new bucket. The bucket's
// count is 0 if the argument empty is true, and is otherwise unknown.
func (c *counters) replace(span keyspace.Span, empty bool, rev int64, drops uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.drops = drops
	c.gaps.Store(nil)
	// Clear the log of key creations and deletions. The span's contents were replaced as a whole,
	// so the log can no longer be used to compute counts at earlier revisions.
	c.mu.log, c.mu.logBytes, c.mu.floor = nil, 0, rev
	i := c.findLocked(span.Start)
	j := i
	var made []bucket
	for ; j < len(c.mu.buckets); j++ {
		b, whole := c.mu.buckets[j], c.spanLocked(j)
		if !whole.Overlaps(span) {
			break
		}
		// The bucket may extend beyond span, and that outer part becomes a bucket of its own. Its
		// key count is known only if the whole bucket was empty.
		outside := bucket{known: b.known && b.n == 0}
		if bytes.Compare(whole.Start, span.Start) < 0 {
			outside.start = whole.Start
			made = append(made, outside)
		}
		if len(made) == 0 || j == i {
			made = append(made, bucket{start: bytes.Clone(span.Start), known: empty})
		}
		if bytes.Compare(span.End, whole.End) < 0 {
			outside.start = bytes.Clone(span.End)
			made = append(made, outside)
		}
	}
	if len(made) > 0 {
		c.replaceLocked(i, j, made)
	}
}

// total returns the number of live keys. While some buckets are uncounted, the number is a lower
// bound and not exact.
func (c *counters) total() (n int64, exact bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	exact = true
	for i := range c.mu.buckets {
		n += c.mu.buckets[i].n
		exact = exact && c.mu.buckets[i].known
	}
	return n, exact
}

// pieceToRefine returns the first uncounted or oversized bucket, if there is one.
func (c *counters) pieceToRefine() (p piece, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.needsRefinement {
		return p, false
	}
	for i := range c.mu.buckets {
		if b := &c.mu.buckets[i]; !b.known || b.n > bucketMax {
			whole := c.spanLocked(i)
			return piece{span: whole, whole: whole, id: b.id, known: b.known, n: b.n}, true
		}
	}
	c.mu.needsRefinement = false
	return p, false
}

// needWork reports whether there may be an uncounted or oversized bucket.
func (c *counters) needWork() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.needsRefinement
}
