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
// Segments on other members are read in concurrent batches. Usually only one segment runs out in a
// step, so its batch also includes the segments that will run out next.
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
	batches   *batchSizer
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
	// A batch that reads ahead aims at 1/batchDivisor of the reader's memory.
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
			size := r.batches.size(batchBytes)
			n := min(len(remote), size)
			batch, remote = remote[:n:n], remote[n:]
			if readAhead {
				batch = append(batch, r.runningLow(from, to, size-n)...)
			}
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

// runningLow returns up to n segments on other members whose cursors will run out next, and have
// room for another read.
func (r *historyReader) runningLow(from, to int64, n int) (segments []int) {
	for i, s := range r.segments {
		if c := &r.cursors[i]; !s.source.local && from < c.next && c.next <= to && !c.holdsTwoReads() && c.bytes < r.share() {
			segments = append(segments, i)
		}
	}
	slices.SortFunc(segments, func(a, b int) int { return cmp.Compare(r.cursors[a].next, r.cursors[b].next) })
	return segments[:min(n, len(segments))]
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

// fill appends the next events of segment i to its cursor. Reads start small and double in size, so
// that little is wasted if the client stops reading.
func (r *historyReader) fill(ctx context.Context, i int, span keyspace.Span, from, to int64) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	c, s := &r.cursors[i], r.segments[i]
	from = max(from, c.next)
	// The limit of a read counts only keys and values, and its last revision may exceed it. Use the
	// previous read to estimate which limit fills half of this segment's share of memory.
	limit := max(r.firstLimit(), min(2*c.limit, r.hub.cfg.WindowBytes/2, c.limit*r.share()/(2*c.bytes+1)))
	entries, next, err := r.hub.readSegment(ctx, s, s.span.Intersect(span), from, to, limit)
	if err != nil {
		return fmt.Errorf("read events of %v from revision %d: %w", s.span, from, err)
	}
	// Copy the list, because it may alias a ring buffer.
	*c = historyCursor{entries: slices.Concat(c.entries, entries), next: next, limit: limit, start: from, earlierBytes: c.bytes}
	for _, e := range entries {
		c.bytes += entryOverhead + e.size() + len(e.prev.Load().GetPrevKv().GetValue())
	}
	return nil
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
			cursors[i] = r.cursors[old]
		}
	}
	r.segments, r.cursors = segments, cursors
}

// takeReaderLocked returns the reader for a catch-up group's next step. After a compaction, it
// returns a new one, so that the stores decide again what can be read.
func (g *group) takeReaderLocked() *historyReader {
	r, segments, compacted := g.mu.reader, g.mu.segments, g.hub.compacted.Load()
	g.dropReaderLocked()
	if r == nil || r.end <= g.pos.Load() || r.compacted != compacted {
		r = &historyReader{hub: g.hub, compacted: compacted, batches: &g.batches}
	}
	r.setSegments(segments)
	return r
}

// keepReader keeps a reader for the group's next step, if the hub has memory for it. Reading ahead
// in only some segments would shorten the steps, so a reader needs room for all of them.
func (g *group) keepReader(r *historyReader) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.dead || len(r.segments) < 2 || r.share() < 2*r.firstLimit() {
		return
	}
	r.skipTo(g.pos.Load() + 1)
	g.mu.reader = r
	if g.hub.readerBytes.Add(r.bytes()) > int64(g.hub.cfg.RingBytes/allReadersDivisor) {
		g.dropReaderLocked()
	}
}

func (g *group) dropReaderLocked() {
	if r := g.mu.reader; r != nil {
		g.hub.readerBytes.Add(-r.bytes())
		g.mu.reader = nil
	}
}
