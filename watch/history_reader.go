package watch

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// historyReader reads the history of several segments for a catch-up group, merged by revision.
//
// A step can deliver events only up to the lowest revision that it has read from any segment. The
// reader keeps the later events, and the next step reads only the segments that have run out. The
// number of reads thus depends on the amount of history, and not on the number of shards.
//
// Segments on other members are read in the background, before they run out, so that a step rarely
// waits for a round trip. A background read only reads: the group's task adds the result to the
// cursor, or discards it after an error. Segments that have run out are read in concurrent batches.
//
// Resolved history never changes, so the kept events stay valid. A reader may be discarded between
// any two steps.
type historyReader struct {
	hub      *Hub
	segments []*segment
	cursors  []historyCursor // one for each segment
	// end is the last revision to read, which the first read sets. If it followed new writes, the
	// cursors would end at different revisions, and the group would always stay some steps behind.
	end int64
	// compacted is the compaction revision at the reader's creation.
	compacted int64
	// omitPrev is set if no watcher wanted previous values at the reader's creation.
	omitPrev bool
	batches  *batchSizer
}

// historyCursor holds all undelivered events of one segment before revision next.
type historyCursor struct {
	entries []*entry
	next    int64
	// limit is the byte limit of the last read, and bytes is the memory of its result. The events
	// of a read share allocations, so that memory is in use until all of them are skipped.
	limit, bytes int
	// start is the first revision of the last read. Earlier entries come from the read before it,
	// whose memory is earlierBytes.
	start        int64
	earlierBytes int
	// ahead is the background read from revision next on, or nil. After such a read has failed,
	// aheadFailed prevents another one until a read succeeds.
	ahead       *backgroundRead
	aheadFailed bool
}

// backgroundRead is a read from another member that runs between a reader's steps.
type backgroundRead struct {
	query historyQuery
	// bytes is the expected memory of the result.
	bytes  int
	cancel context.CancelFunc
	// done is closed once entries, next and err are set.
	done    chan struct{}
	entries []*entry
	next    int64
	err     error
}

// add appends the result of a read.
func (c *historyCursor) add(q historyQuery, entries []*entry, next int64) {
	// Copy the list, because it may alias a ring buffer.
	*c = historyCursor{entries: slices.Concat(c.entries, entries), next: next, limit: q.maxBytes, start: q.from, earlierBytes: c.bytes}
	for _, e := range entries {
		c.bytes += entryOverhead + e.size() + len(e.prev.Load().GetPrevKv().GetValue())
	}
}

// close cancels the cursor's background read.
func (c *historyCursor) close() {
	if c.ahead != nil {
		c.ahead.cancel()
	}
}

// holdsTwoReads reports whether the cursor still has events from before its last read.
func (c *historyCursor) holdsTwoReads() bool { return len(c.entries) > 0 && c.entries[0].rev < c.start }

const (
	// Between their steps, all readers of a hub together keep at most 1/allReadersDivisor of
	// Config.RingBytes. One reader stops reading ahead at 1/oneReaderDivisor of it.
	allReadersDivisor = 2
	oneReaderDivisor  = 4
	// cursorBytes is the size of a cursor without its events.
	cursorBytes = 64
	// The concurrent reads ahead aim at 1/batchDivisor of the reader's memory.
	batchDivisor = 4
)

// read returns the events of span with revisions in [from, to], from memory, disk or another
// member. It returns whole revisions. upto is the last revision that the result covers. It is less
// than to if Config.WindowBytes, r.end or a lagging replica stopped the read.
func (r *historyReader) read(ctx context.Context, span keyspace.Span, from, to int64) (entries []*entry, upto int64, err error) {
	if len(r.segments) == 0 {
		return nil, from - 1, errMoved
	}
	r.skipTo(from)
	resumed := r.end != 0
	r.end = cmp.Or(r.end, to)
	to = min(to, r.end)
	// A new reader does not read ahead, because it may not be kept.
	if upto, err = r.refill(ctx, span, from, to, resumed); err != nil {
		return nil, from - 1, err
	}
	r.skipTo(from) // the group may have skipped revisions since a background read began
	for resumed && upto > from && r.exceedsWindow(upto) {
		upto = from + (upto-from)/2
	}
	lists := make([][]*entry, len(r.cursors))
	for i := range r.cursors {
		lists[i] = upTo(r.cursors[i].entries, upto)
	}
	return merge(lists), upto, nil
}

// refill reads the segments whose cursors end before revision from. It returns the last revision
// that all cursors then cover.
func (r *historyReader) refill(ctx context.Context, span keyspace.Span, from, to int64, readAhead bool) (upto int64, err error) {
	running := 0
	if readAhead {
		if running, err = r.readAhead(ctx, span, from, to); err != nil {
			return 0, err
		}
	}
	upto = to
	var local, remote []int
	for i, s := range r.segments {
		switch next := r.cursors[i].next; {
		case next > from:
			upto = min(upto, next-1)
		case s.source.local:
			local = append(local, i)
		default:
			remote = append(remote, i)
		}
	}
	if len(remote) > 0 {
		r.batches.decay()
	}
	memory := r.hub.cfg.RingBytes / oneReaderDivisor
	for len(local)+len(remote) > 0 {
		readAhead = readAhead && r.bytes() < int64(memory)
		// Unless the reader is kept, a read that reaches its limit wastes the rest of its batch.
		end, batchBytes := upto, minRead
		if readAhead {
			end, batchBytes = to, memory/batchDivisor
		}
		var batch []int
		if len(local) > 0 {
			batch, local = local[:1], local[1:]
			err = r.fill(ctx, batch[0], span, from, end)
		} else {
			n := min(len(remote), max(1, r.batches.size(batchBytes)-running))
			batch, remote = remote[:n], remote[n:]
			if err = r.fillBatch(ctx, batch, span, from, end); err != nil {
				r.batches.observe(batchBytes) // the link may be slow, so retry with single reads
			}
		}
		if err != nil {
			return 0, err
		}
		for _, i := range batch {
			upto = min(upto, r.cursors[i].next-1)
		}
	}
	return upto, nil
}

// readAhead collects the finished background reads, starts new ones, and waits for those that
// revision from needs. It returns the number of reads that are still running.
func (r *historyReader) readAhead(ctx context.Context, span keyspace.Span, from, to int64) (running int, err error) {
	for i := range r.cursors {
		if a := r.cursors[i].ahead; a != nil {
			select {
			case <-a.done:
				r.collect(i)
			default:
				running++
			}
		}
	}
	memory := r.hub.cfg.RingBytes / oneReaderDivisor
	free := memory - int(r.bytes())
	for _, i := range r.runningLow(to, r.batches.size(memory/batchDivisor)-running) {
		if free <= 0 {
			break
		}
		r.start(ctx, i, r.query(i, span, from, to))
		free -= r.cursors[i].ahead.bytes
		running++
	}
	for i := range r.cursors {
		if c := &r.cursors[i]; c.ahead != nil && c.next <= from {
			select {
			case <-c.ahead.done:
				r.collect(i)
				running--
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		}
	}
	return running, nil
}

// runningLow returns up to n segments on other members whose cursors will run out next, and have
// room for another read.
func (r *historyReader) runningLow(to int64, n int) (segments []int) {
	for i, s := range r.segments {
		c := &r.cursors[i]
		if r.hub.feeds.needed(s) && c.ahead == nil && !c.aheadFailed && c.next <= to && !c.holdsTwoReads() && c.bytes < r.share() {
			segments = append(segments, i)
		}
	}
	slices.SortFunc(segments, func(a, b int) int { return cmp.Compare(r.cursors[a].next, r.cursors[b].next) })
	return segments[:max(0, min(n, len(segments)))]
}

// start starts a background read of segment i.
func (r *historyReader) start(ctx context.Context, i int, q historyQuery) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	h, c, s := r.hub, &r.cursors[i], r.segments[i]
	a := &backgroundRead{query: q, bytes: max(q.maxBytes, c.bytes*q.maxBytes/max(c.limit, r.firstLimit())), cancel: cancel, done: make(chan struct{})}
	c.ahead = a
	h.spawn(func() {
		defer close(a.done)
		defer cancel()
		a.entries, a.next, a.err = h.readSegment(ctx, s, q)
	})
}

// collect adds the result of the finished background read to the cursor of segment i. It ignores an
// error, because fill repeats the read once the events are needed.
func (r *historyReader) collect(i int) {
	c := &r.cursors[i]
	a := c.ahead
	if a.err != nil || a.next <= a.query.from {
		c.ahead, c.aheadFailed = nil, true
		if a.err != nil {
			r.batches.observe(r.hub.cfg.RingBytes / oneReaderDivisor / batchDivisor) // the link may be slow
		}
		return
	}
	c.add(a.query, a.entries, a.next)
	r.batches.decay()
	r.batches.observe(c.bytes)
}

// fillBatch calls fill for several segments concurrently.
func (r *historyReader) fillBatch(ctx context.Context, batch []int, span keyspace.Span, from, to int64) error {
	reads, ctx := errgroup.WithContext(ctx)
	for _, i := range batch {
		reads.Go(func() error { return r.fill(ctx, i, span, from, to) })
	}
	if err := reads.Wait(); err != nil {
		return err
	}
	for _, i := range batch {
		r.batches.observe(r.cursors[i].bytes)
	}
	return nil
}

// fill appends the next events of segment i to its cursor, which has no background read.
func (r *historyReader) fill(ctx context.Context, i int, span keyspace.Span, from, to int64) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	s, q := r.segments[i], r.query(i, span, from, to)
	entries, next, err := r.hub.readSegment(ctx, s, q)
	if err != nil {
		return fmt.Errorf("read events of %v from revision %d: %w", s.span, q.from, err)
	}
	r.cursors[i].add(q, entries, next)
	return nil
}

// query returns the next read of segment i. Reads start small and double in size, so that little is
// wasted if the client stops reading.
func (r *historyReader) query(i int, span keyspace.Span, from, to int64) historyQuery {
	c := &r.cursors[i]
	// The limit of a read counts only keys and values, and its last revision may exceed it. Use the
	// previous read to estimate which limit fills half of this segment's share of memory.
	limit := max(r.firstLimit(), min(2*c.limit, r.hub.cfg.WindowBytes/2, c.limit*r.share()/(2*c.bytes+1)))
	return historyQuery{span: r.segments[i].span.Intersect(span), from: max(from, c.next), to: to, maxBytes: limit, omitPrev: r.omitPrev}
}

// firstLimit returns the byte limit of the first read of each segment.
func (r *historyReader) firstLimit() int {
	window := r.hub.cfg.WindowBytes
	return max(window/len(r.segments), min(window, minRead))
}

// share returns the memory that the reader may use for each segment.
func (r *historyReader) share() int { return r.hub.cfg.RingBytes / oneReaderDivisor / len(r.segments) }

// exceedsWindow reports whether the events up to a revision are too large for one step.
func (r *historyReader) exceedsWindow(upto int64) bool {
	bytes := 0
	for i := range r.cursors {
		for _, e := range upTo(r.cursors[i].entries, upto) {
			if bytes += e.size(); bytes > r.hub.cfg.WindowBytes {
				return true
			}
		}
	}
	return false
}

// skipTo drops the events before a revision.
func (r *historyReader) skipTo(from int64) {
	for i := range r.cursors {
		c := &r.cursors[i]
		skipped := upTo(c.entries, from-1)
		clear(skipped)
		if c.entries = c.entries[len(skipped):]; len(c.entries) == 0 {
			c.entries = nil
		}
	}
}

func (r *historyReader) bytes() (n int64) {
	for i := range r.cursors {
		n += cursorBytes
		c := &r.cursors[i]
		if len(c.entries) > 0 {
			n += int64(c.bytes)
		}
		if c.holdsTwoReads() {
			n += int64(c.earlierBytes)
		}
		if c.ahead != nil {
			n += int64(c.ahead.bytes)
		}
	}
	return n
}

// setSegments changes the segments to read. It keeps the cursors of those that remain, because a
// large store splits or moves some shard most of the time.
func (r *historyReader) setSegments(segments []*segment) {
	if slices.Equal(r.segments, segments) {
		return
	}
	cursors := make([]historyCursor, len(segments))
	for i, s := range segments {
		if old := slices.Index(r.segments, s); old >= 0 {
			cursors[i], r.cursors[old] = r.cursors[old], historyCursor{}
		}
	}
	r.close()
	r.segments, r.cursors = segments, cursors
}

// close cancels the background reads of a reader that is discarded. r may be nil.
func (r *historyReader) close() {
	if r == nil {
		return
	}
	for i := range r.cursors {
		r.cursors[i].close()
	}
}

// takeReaderLocked returns the reader for a catch-up group's next step. After a compaction, it
// returns a new one, so that the stores decide again what can be read. It also replaces a reader
// that lacks the previous values that a watcher wants.
func (g *group) takeReaderLocked() *historyReader {
	r, compacted, omitPrev := g.detachReaderLocked(), g.hub.compacted.Load(), true
	g.eachLocked(func(w *watcher) { omitPrev = omitPrev && w.mask&withPrev == 0 })
	if r == nil || r.end <= g.pos.Load() || r.compacted != compacted || r.omitPrev && !omitPrev {
		r.close()
		r = &historyReader{hub: g.hub, compacted: compacted, omitPrev: omitPrev, batches: &g.batches}
	}
	r.setSegments(g.mu.segments)
	return r
}

// keepReader keeps a reader for the group's next step, if the hub has memory for it. Reading ahead
// in only some segments would shorten the steps, so a reader needs room for all of them.
func (g *group) keepReader(r *historyReader) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.dead || len(r.segments) < 2 || r.share() < 2*r.firstLimit() {
		r.close()
		return
	}
	r.skipTo(g.pos.Load() + 1)
	g.mu.reader = r
	if g.hub.readerBytes.Add(r.bytes()) > int64(g.hub.cfg.RingBytes/allReadersDivisor) {
		g.detachReaderLocked().close()
	}
}

// detachReaderLocked removes the group's reader and returns it, or returns nil.
func (g *group) detachReaderLocked() *historyReader {
	r := g.mu.reader
	if r != nil {
		g.hub.readerBytes.Add(-r.bytes())
		g.mu.reader = nil
	}
	return r
}

// maxBatchSize limits a catch-up group's concurrent reads from other members.
const maxBatchSize = 16

// batchSizer decides how many reads from other members a catch-up group sends at once. Concurrency
// hides the round trips of small reads. Large reads would only compete for the link, until all of
// them time out. The sizer belongs to the group, because it must outlast a discarded reader.
type batchSizer struct {
	// readBytes estimates the size of a read. It rises at once, and falls gradually.
	readBytes int
}

// size returns the number of reads that are expected to fit into a number of bytes.
func (b *batchSizer) size(bytes int) int { return max(1, min(bytes/(b.readBytes+1), maxBatchSize)) }

// observe records the size of a read.
func (b *batchSizer) observe(bytes int) { b.readBytes = max(b.readBytes, bytes) }

// decay is called once for each step that waits for a batch, and for each background read.
func (b *batchSizer) decay() { b.readBytes -= b.readBytes / 4 }
