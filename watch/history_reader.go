package watch

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// historyReader reads the history of several segments for a catch-up group, merged by revision.
//
// A step can deliver events only up to the lowest revision that it has read from any segment. The
// reader keeps the later events, and the next step reads only the segments that have run out. The
// number of reads thus depends on the amount of history, and not on the number of shards.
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
}

// historyCursor holds all undelivered events of one segment before revision next.
type historyCursor struct {
	entries []*entry
	next    int64
	// limit is the byte limit of the last read, and bytes is the memory of its result. The events
	// of a read share allocations, so that memory is in use until all of them are skipped.
	limit, bytes int
}

const (
	// Between their steps, all readers of a hub together keep at most 1/allReadersDivisor of
	// Config.RingBytes. One reader stops reading ahead at 1/oneReaderDivisor of it.
	allReadersDivisor = 2
	oneReaderDivisor  = 4
	// cursorBytes is the size of a cursor without its events.
	cursorBytes = 48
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
	upto = to
	for i := range r.cursors {
		if next := r.cursors[i].next; next > from {
			upto = min(upto, next-1)
		}
	}
	room := int64(r.hub.cfg.RingBytes/oneReaderDivisor) - r.bytes()
	for i, s := range r.segments {
		c := &r.cursors[i]
		if c.next > from {
			continue
		}
		end := upto
		if resumed && room > 0 { // a new reader does not read ahead, because it may not be kept
			end = to
		}
		if err := r.fill(ctx, c, s, span, from, end); err != nil {
			return nil, from - 1, fmt.Errorf("read events of %v from revision %d: %w", s.span, from, err)
		}
		room -= int64(c.bytes)
		upto = min(upto, c.next-1)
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

// fill reads the next events of a segment into its cursor. Reads start small and double in size, so
// that little is wasted if the client stops reading.
func (r *historyReader) fill(ctx context.Context, c *historyCursor, s *segment, span keyspace.Span, from, to int64) error {
	// The limit of a read counts only keys and values, and its last revision may exceed it. Use the
	// previous read to estimate which limit fills half of this segment's share of memory.
	limit := max(r.firstLimit(), min(2*c.limit, r.hub.cfg.WindowBytes/2, c.limit*r.share()/(2*c.bytes+1)))
	entries, next, err := r.hub.readSegment(ctx, s, s.span.Intersect(span), from, to, limit)
	if err != nil {
		return err
	}
	*c = historyCursor{entries: slices.Clone(entries), next: next, limit: limit} // entries may alias a ring buffer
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
		if c := &r.cursors[i]; len(c.entries) > 0 {
			n += int64(c.bytes)
		}
	}
	return n
}

// takeReaderLocked returns the reader for a catch-up group's next step. After a change of segments
// or a compaction, it returns a new one, so that the stores decide again what can be read.
func (g *group) takeReaderLocked() *historyReader {
	r, segments, compacted := g.mu.reader, g.mu.segments, g.hub.compacted.Load()
	g.dropReaderLocked()
	if r == nil || r.end <= g.pos.Load() || r.compacted != compacted || !slices.Equal(r.segments, segments) {
		return &historyReader{hub: g.hub, segments: segments, cursors: make([]historyCursor, len(segments)), compacted: compacted}
	}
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
