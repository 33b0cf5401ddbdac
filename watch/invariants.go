package watch

import (
	"bytes"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// checkLocked asserts that the newest n entries of the ring buffer are in the segment's span, are
// in revision order, and have revisions in (floor, resolved]. This is invariant 1 of [segment].
func (s *segment) checkLocked(n int) {
	last := s.mu.floor + 1
	for _, e := range s.mu.entries[max(0, len(s.mu.entries)-n):] {
		invariants.Assert(last <= e.rev && e.rev <= s.mu.resolved, "watch: %v holds revision %d outside [%d, %d]", s.span, e.rev, last, s.mu.resolved)
		invariants.Assert(s.span.Contains(e.key), "watch: %v holds an event of %q", s.span, e.key)
		last = e.rev
	}
}

// checkChangeLocked compares the segment with its state before a change. It asserts that the
// segment's revisions have not decreased, and that a frozen segment has not changed (invariants 2
// and 3 of [segment]).
func (s *segment) checkChangeLocked(before contents) {
	now := s.contentsLocked()
	invariants.Assert(before.resolved <= now.resolved && before.floor <= now.floor && now.floor <= now.resolved,
		"watch: %v went from revisions (%d, %d] to (%d, %d]", s.span, before.floor, before.resolved, now.floor, now.resolved)
	invariants.Assert(!before.frozen || now.resolved == before.resolved && now.have == before.have && len(now.entries) == len(before.entries),
		"watch: the ended segment %v changed", s.span)
}

// checkDeliveryLocked asserts that the entries to deliver are in revision order, above the last
// revision that the group has delivered, and at most upto (invariant 2 of [group]).
func (g *group) checkDeliveryLocked(entries []*entry, upto int64) {
	last := g.pos.Load() + 1
	for _, e := range entries {
		invariants.Assert(last <= e.rev && e.rev <= upto, "watch: %v delivers revision %d outside [%d, %d]", g.span, e.rev, last, upto)
		last = e.rev
	}
}

// check asserts that the segments cover the user keys without gaps or overlaps, and that no segment
// is frozen.
func (t *topology) check() {
	at := keyspace.Users().Start
	for _, s := range t.segments {
		invariants.Assert(bytes.Equal(s.span.Start, at) && !s.span.Empty(), "watch: segment %v does not continue at %q", s.span, at)
		s.mu.Lock()
		invariants.Assert(!s.mu.frozen, "watch: the new topology has the ended segment %v", s.span)
		s.checkLocked(len(s.mu.entries))
		s.mu.Unlock()
		at = s.span.End
	}
	invariants.Assert(bytes.Equal(at, keyspace.Users().End), "watch: the segments end at %q", at)
}

// checkBatch asserts that a watch receives events of its range only, in revision order, and none
// from before its start revision.
func (w *watcher) checkBatch(b *Batch) {
	last := w.start
	for _, e := range b.Events {
		invariants.Assert(e.Kv.ModRevision >= last, "watch %d: revision %d is delivered after %d", w.id, e.Kv.ModRevision, last)
		invariants.Assert(w.span.ContainsSpan(keyspace.UserSpan(e.Kv.Key, nil)), "watch %d over %v: an event of %q is delivered", w.id, w.span, e.Kv.Key)
		last = e.Kv.ModRevision
	}
}
