package watch

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"
	"sort"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// topology is an immutable partition of the user key space into segments, in key order. It is
// replaced whenever the source of some keys changes.
type topology struct {
	version  uint64
	segments []*segment
	// local is set if all segments are fed by local replicas.
	local bool
}

// covering returns the segments that overlap span, which must not be empty. The result aliases the
// topology.
func (t *topology) covering(span keyspace.Span) []*segment {
	lo := sort.Search(len(t.segments), func(i int) bool { return bytes.Compare(t.segments[i].span.End, span.Start) > 0 })
	hi := lo
	for hi < len(t.segments) && bytes.Compare(t.segments[hi].span.Start, span.End) < 0 {
		hi++
	}
	return t.segments[lo:hi:hi]
}

// extent returns the combined span of all segments that overlap span.
func (t *topology) extent(span keyspace.Span) keyspace.Span {
	segs := t.covering(span)
	if len(segs) == 0 {
		return span
	}
	return keyspace.Span{Start: segs[0].span.Start, End: segs[len(segs)-1].span.End}
}

// claim is a candidate source of events for a span: a local replica, or a shard on other members.
// If two local replicas cover a key, the one with the higher descriptor generation wins, because
// the other has not applied the split yet.
type claim struct {
	span       keyspace.Span
	generation uint64
	local      *source // nil if the events must come from another member
	remote     uint64  // ID of the shard on other members, or zero if it is unknown
}

func (c claim) sameFeeder(o claim) bool { return c.local == o.local && c.remote == o.remote }

// cut divides the user key space into spans, and chooses the source of events for each span. It
// prefers a local replica, and falls back to a shard on other members. A span that neither covers
// gets no source.
func cut(locals []claim, remotes []claim) []claim {
	users := keyspace.Users()
	bounds := [][]byte{users.Start, users.End}
	for _, list := range [][]claim{locals, remotes} {
		for _, c := range list {
			bounds = append(bounds, c.span.Start, c.span.End)
		}
	}
	slices.SortFunc(bounds, bytes.Compare)
	bounds = slices.CompactFunc(bounds, bytes.Equal)
	byStart := func(a, b claim) int { return bytes.Compare(a.span.Start, b.span.Start) }
	slices.SortFunc(locals, byStart)
	slices.SortFunc(remotes, byStart)

	var out []claim
	var activeLocal, activeRemote []claim
	for i := 0; i+1 < len(bounds); i++ {
		piece := keyspace.Span{Start: bounds[i], End: bounds[i+1]}
		activeLocal, locals = advance(activeLocal, locals, piece.Start)
		activeRemote, remotes = advance(activeRemote, remotes, piece.Start)
		c := best(activeLocal, activeRemote)
		c.span = piece
		if n := len(out); n > 0 && out[n-1].sameFeeder(c) {
			out[n-1].span.End = piece.End
			continue
		}
		out = append(out, c)
	}
	return out
}

// advance moves a scan over the key space forward to key. The list active holds the event sources
// whose spans contain the scan's position. The list waiting holds the sources whose spans start
// later, sorted by start key. advance returns both lists, updated for the new position.
func advance(active, waiting []claim, key []byte) ([]claim, []claim) {
	for len(waiting) > 0 && bytes.Compare(waiting[0].span.Start, key) <= 0 {
		active = append(active, waiting[0])
		waiting = waiting[1:]
	}
	active = slices.DeleteFunc(active, func(c claim) bool { return bytes.Compare(c.span.End, key) <= 0 })
	return active, waiting
}

func best(locals, remotes []claim) claim {
	for _, list := range [][]claim{locals, remotes} {
		if len(list) > 0 {
			return slices.MaxFunc(list, func(a, b claim) int {
				return cmp.Or(cmp.Compare(a.generation, b.generation), cmp.Compare(a.shard(), b.shard()))
			})
		}
	}
	return claim{}
}

func (c claim) shard() uint64 {
	if c.local != nil {
		return c.local.shard
	}
	return c.remote
}

// rebuildLocked recomputes which source supplies the events of each key range (the topology), from
// the local replicas and the range map. If the result has changed, it wakes all groups. The caller
// holds Hub.mu.
func (h *Hub) rebuildLocked() {
	old := h.topology.Load()
	claims := cut(h.localClaimsLocked(), h.remoteClaims())
	next := &topology{version: old.version + 1, segments: make([]*segment, 0, len(claims))}
	kept := make(map[*segment]bool, len(old.segments))
	var fresh []*segment
	for _, c := range claims {
		if seg := old.findSegment(c); seg != nil {
			kept[seg] = true
			next.segments = append(next.segments, seg)
			continue
		}
		src := c.local
		if src == nil {
			src = h.newSource(c.remote, false)
		}
		seg := newSegment(c.span, src)
		fresh = append(fresh, seg)
		next.segments = append(next.segments, seg)
	}
	if len(fresh) == 0 && len(kept) == len(old.segments) {
		return
	}

	// Lock the affected sources until the new segments are in place, or events delivered in between
	// would be lost.
	sources := touched(old.segments, fresh, kept)
	for _, src := range sources {
		src.mu.Lock()
	}
	ended := make(map[*segment]contents)
	for _, seg := range old.segments {
		if !kept[seg] {
			ended[seg] = seg.freeze()
		}
	}
	for _, seg := range fresh {
		seg.inherit(old.covering(seg.span), ended)
	}
	for _, src := range sources {
		src.mu.segments = src.mu.segments[:0:0]
		for _, seg := range next.segments {
			if seg.source == src {
				src.mu.segments = append(src.mu.segments, seg)
			}
		}
	}
	next.local = !slices.ContainsFunc(next.segments, func(s *segment) bool { return !s.source.local })
	if invariants.Enabled {
		next.check()
	}
	h.topology.Store(next)
	h.ringLimit.Store(int64(h.cfg.RingBytes / min(len(next.segments), maxRingShares)))
	for _, src := range sources {
		src.mu.Unlock()
	}
	h.wakeGroups()
	h.feeds.dropFrozen(ended)
	close(h.mu.rebuilt)
	h.mu.rebuilt = make(chan struct{})
}

// nextTopology returns a channel that is closed when the topology is replaced.
func (h *Hub) nextTopology() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.rebuilt
}

// findSegment returns the existing segment that has the same span and source as c, or nil.
func (t *topology) findSegment(c claim) *segment {
	covering := t.covering(c.span)
	if len(covering) == 0 {
		return nil
	}
	seg := covering[0]
	if seg.span.Equal(c.span) && seg.source.local == (c.local != nil) &&
		(seg.source == c.local || c.local == nil && seg.source.shard == c.remote) {
		return seg
	}
	return nil
}

// touched returns the sources of the segments that a topology change removes or adds, sorted in
// lock order.
func touched(old, fresh []*segment, kept map[*segment]bool) []*source {
	set := map[*source]bool{}
	for _, seg := range old {
		if !kept[seg] {
			set[seg.source] = true
		}
	}
	for _, seg := range fresh {
		set[seg.source] = true
	}
	return slices.SortedFunc(maps.Keys(set), func(a, b *source) int {
		return cmp.Or(cmp.Compare(a.shard, b.shard), cmp.Compare(a.serial, b.serial))
	})
}

// inherit initializes a new segment from the final state of the segments that it replaces. The
// caller holds the lock of the segment's source.
func (s *segment) inherit(before []*segment, ended map[*segment]contents) {
	s.mu.Lock()
	defer s.mu.Unlock()
	resolved := int64(math.MaxInt64)
	for _, b := range before {
		resolved = min(resolved, ended[b].resolved)
		s.mu.since = max(s.mu.since, ended[b].since, ended[b].resolved)
	}
	if len(before) == 0 {
		resolved = 0
	}
	s.mu.resolved, s.mu.inherited, s.mu.floor = resolved, resolved, resolved
	if len(before) == 1 {
		v := ended[before[0]]
		s.mu.floor = v.floor
		for _, e := range v.entries {
			if s.span.Contains(e.key) {
				s.addLocked(e)
			}
		}
	}
	if !s.source.local {
		// s.mu.have limits reads of history to the revisions that the source's store already has.
		// This source is another member, which enforces that limit itself, so set no limit here.
		s.mu.have = math.MaxInt64
		return
	}
	s.mu.have = s.source.mu.last
	if s.mu.have > resolved {
		s.clearLocked()
		s.mu.resolved, s.mu.floor = s.mu.have, s.mu.have
	}
}

func (h *Hub) localClaimsLocked() []claim {
	out := make([]claim, 0, len(h.mu.locals))
	for id, src := range h.mu.locals {
		if h.cfg.Quarantined(id) {
			continue
		}
		if span := src.mu.span.Intersect(keyspace.Users()); !span.Empty() {
			out = append(out, claim{span: span, generation: src.mu.generation, local: src})
		}
	}
	return out
}

func (h *Hub) remoteClaims() []claim {
	var out []claim
	for _, d := range h.cfg.Map().Overlapping(keyspace.Users()) {
		span := keyspace.Span{Start: d.Start, End: d.End}.Intersect(keyspace.Users())
		if !span.Empty() {
			out = append(out, claim{span: span, generation: d.Generation, remote: d.Shard})
		}
	}
	return out
}
