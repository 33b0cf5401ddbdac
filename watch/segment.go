package watch

import (
	"fmt"
	"slices"
	"sort"
	"sync"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// segment is a span of the key space whose events come from one source. It tracks the span's
// resolved revision, and buffers its recent events.
//
// Invariants, under mu:
//
//  1. entries holds every event of span with a revision in (floor, resolved], in revision order.
//     Older events are in the source's store.
//  2. No event of span at or below resolved can appear later: resolved never decreases, and
//     appended events are above it.
//  3. A frozen segment never changes. The segments of a newer topology take over its span, starting
//     at its resolved revision.
type segment struct {
	span     keyspace.Span
	source   *source
	backfill backfill

	mu struct {
		sync.Mutex
		entries []*entry
		bytes   int
		floor   int64
		// first is the number of the first entry. newest maps the hash of a key to its last entry,
		// and is nil until a watch needs a previous value (see ring_prevs.go).
		first  int64
		newest map[uint64]*entry
		// resolved is the revision up to which all events of the span are known. It is the highest
		// revision that watches may have seen.
		resolved int64
		// have is the revision up to which the store of the replica that feeds this segment has all
		// events. It can be below the resolved revision in two cases. The replica may lag behind
		// the replica that fed these keys before. Or the events of a cross-shard transaction were
		// delivered to watches before the replica stored them (see [stagedParts]).
		have int64
		// inherited is the highest revision whose events the segment already has from elsewhere.
		// Events up to that revision are skipped as duplicates when the source replica reports
		// them. It starts as the resolved revision of the segments that this segment replaced. It
		// rises when the events of a cross-shard transaction are delivered before their commit is
		// applied (see [stagedParts]).
		inherited int64
		// staged is the revision of the last event of a cross-shard transaction that was delivered
		// to watches before the store applied it (see [stagedParts]). It is 0 once the store has
		// that event.
		staged int64
		// The field since is the highest resolved revision of any earlier segment for these keys.
		// The replica that now supplies the events may be behind that revision, and then sends some
		// events again. So the [revisionTracker] must not advance this segment until the segment
		// has reached that revision.
		since int64
		// expected is the highest revision for which a live group has queried the shard's owner.
		expected int64
		frozen   bool
		subs     map[*task]struct{}
	}
}

func newSegment(span keyspace.Span, src *source) *segment {
	s := &segment{span: span, source: src}
	s.mu.subs = map[*task]struct{}{}
	return s
}

// contents is a snapshot of a segment. The entries are shared, so readers must not modify the
// slice.
type contents struct {
	entries         []*entry
	floor, resolved int64
	have, staged    int64
	since           int64
	frozen          bool
}

func (s *segment) contents() contents {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.contentsLocked()
}

func (s *segment) contentsLocked() contents {
	m := &s.mu
	return contents{entries: m.entries, floor: m.floor, resolved: m.resolved, have: m.have, staged: m.staged, since: m.since, frozen: m.frozen}
}

// contentsUpTo is like contents, but first raises the segment's resolved revision to rev. The
// caller has learned from the [revisionTracker] that all events up to rev have arrived.
// contentsUpTo wakes the subscribers only if a group is waiting for the shard's owner, whose
// response may now change nothing. The tracker wakes all other waiting groups.
func (s *segment) contentsUpTo(rev int64) contents {
	s.mu.Lock()
	defer s.mu.Unlock()
	if invariants.Enabled {
		defer s.checkChangeLocked(s.contentsLocked())
	}
	if rev > s.mu.resolved && s.mu.resolved >= s.mu.since && !s.mu.frozen {
		if s.mu.have >= s.mu.resolved {
			s.mu.have = max(s.mu.have, rev)
		}
		if s.mu.resolved < s.mu.expected {
			s.wakeLocked()
		}
		s.mu.resolved = rev
	}
	return s.contentsLocked()
}

// expect makes every advance toward rev wake the subscribers, and returns the resolved revision.
func (s *segment) expect(rev int64) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.expected = max(s.mu.expected, rev)
	return s.mu.resolved
}

// covers reports whether the segment's in-memory buffer holds all events with revisions in (pos,
// v.resolved].
func (v contents) covers(pos int64) bool { return v.floor <= pos || v.resolved <= pos }

// between returns the buffered events with revisions in (pos, to].
func (v contents) between(pos, to int64) []*entry {
	lo := sort.Search(len(v.entries), func(i int) bool { return v.entries[i].rev > pos })
	es := v.entries[lo:]
	if v.resolved <= to {
		return es
	}
	return es[:sort.Search(len(es), func(i int) bool { return es[i].rev > to })]
}

// append adds events from the segment's source to the ring buffer. The events must be whole
// revisions. limit is the ring buffer's size in bytes. The caller wakes the subscribers.
//
// Events up to s.mu.inherited are duplicates and are skipped. Any other event at or below the
// resolved revision means that an owner resolved too early or the source is faulty. append then
// returns an error and ignores the remaining events.
func (s *segment) append(entries []*entry, limit int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if invariants.Enabled {
		defer s.checkChangeLocked(s.contentsLocked())
	}
	if s.mu.frozen {
		return nil
	}
	known, before := s.mu.resolved, len(s.mu.entries)
	for _, e := range entries {
		if e.rev <= known {
			if e.rev <= s.mu.inherited {
				continue
			}
			return fmt.Errorf("watch: event of %s at revision %d in %v, which is resolved up to %d",
				keyspace.Format(e.key), e.rev, s.span, known)
		}
		if n := len(s.mu.entries); n > 0 && e.before(s.mu.entries[n-1]) {
			return fmt.Errorf("watch: event of %s at revision %d in %v comes after one at %d",
				keyspace.Format(e.key), e.rev, s.span, s.mu.entries[n-1].rev)
		}
		s.mu.resolved = max(s.mu.resolved, e.rev)
		s.addLocked(e)
		s.mu.have = max(s.mu.have, e.rev)
	}
	if len(s.mu.entries) > before {
		s.trimLocked(limit)
	}
	if invariants.Enabled {
		s.checkLocked(len(entries) + 1)
	}
	return nil
}

// appendStaged adds the events of a cross-shard transaction (parallel commit) before the source's
// store has them (see [stagedParts]). It does nothing and returns false if another source has
// already delivered some of them.
func (s *segment) appendStaged(entries []*entry, limit int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if invariants.Enabled {
		defer s.checkChangeLocked(s.contentsLocked())
	}
	first, last := entries[0].rev, entries[len(entries)-1].rev
	if s.mu.frozen || first <= s.mu.resolved {
		return false
	}
	for _, e := range entries {
		s.addLocked(e)
	}
	s.mu.have = max(s.mu.have, first-1)
	s.mu.resolved, s.mu.inherited, s.mu.staged = last, last, last
	s.trimLocked(limit)
	if invariants.Enabled {
		s.checkLocked(len(entries) + 1)
	}
	return true
}

// storedLocked records that the replica that feeds this segment has all events up to rev in its
// store.
func (s *segment) storedLocked(rev int64) {
	s.mu.have = max(s.mu.have, rev)
	if s.mu.staged != 0 && rev >= s.mu.staged {
		// The store has now applied the cross-shard transaction whose events were delivered to
		// watches early. So the store has all events up to the resolved revision. The resolved
		// revision may have risen since the early delivery, but that is safe. Only the
		// [revisionTracker] can have raised it, and the tracker never advances past an event that
		// has not arrived.
		s.mu.have, s.mu.staged = max(s.mu.have, s.mu.resolved), 0
	}
}

// pass raises the segment's resolved revision to rev without buffering any events, and empties the
// segment's event buffer. It is used while there are no watchers.
func (s *segment) pass(rev int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if invariants.Enabled {
		defer s.checkChangeLocked(s.contentsLocked())
	}
	if s.mu.frozen {
		return
	}
	s.storedLocked(rev)
	s.mu.resolved = max(s.mu.resolved, rev)
	s.clearLocked()
	s.mu.floor = s.mu.resolved
	s.wakeLocked()
}

// trimLocked drops the oldest revisions, each as a whole, until the ring buffer is within its
// limit. The newest revision always stays.
func (s *segment) trimLocked(limit int) {
	for es := s.mu.entries; s.mu.bytes > limit && len(es) > 0 && es[0].rev < es[len(es)-1].rev; es = s.mu.entries {
		s.mu.floor = es[0].rev
		s.dropLocked(slices.IndexFunc(es, func(e *entry) bool { return e.rev > s.mu.floor }))
	}
}

// credit raises the segment's resolved revision to rev, and wakes the subscribers if that is
// progress. The shard's owner must have resolved rev, and the segment's source must have applied
// all events up to rev.
func (s *segment) credit(rev int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if invariants.Enabled {
		defer s.checkChangeLocked(s.contentsLocked())
	}
	if s.mu.frozen {
		return
	}
	lagged := s.mu.have < min(rev, s.mu.resolved)
	s.storedLocked(rev)
	if rev > s.mu.resolved {
		s.mu.resolved = rev
	} else if !lagged {
		return
	}
	s.wakeLocked()
}

// jump advances the segment to rev when its source has skipped events, for example by installing a
// Raft snapshot. The source's store is complete up to rev, so watchers read the skipped events from
// there.
func (s *segment) jump(rev int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if invariants.Enabled {
		defer s.checkChangeLocked(s.contentsLocked())
	}
	if s.mu.frozen {
		return
	}
	s.storedLocked(rev)
	if rev > s.mu.resolved {
		s.clearLocked()
		s.mu.resolved, s.mu.floor = rev, rev
	}
	s.wakeLocked()
}

// freeze makes the segment immutable, because a new topology replaces it, and returns its final
// contents.
func (s *segment) freeze() contents {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.frozen = true
	s.wakeLocked()
	return s.contentsLocked()
}

func (s *segment) isFrozen() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.frozen
}

func (s *segment) resolved() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.resolved
}

// readable returns the highest revision up to which the segment's history can be read. That is the
// resolved revision, or a lower one if the replica's store does not have all of those events yet.
func (s *segment) readable() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return min(s.mu.resolved, s.mu.have)
}

func (s *segment) subscribe(t *task) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.subs[t] = struct{}{}
}

func (s *segment) unsubscribe(t *task) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.subs, t)
}

func (s *segment) wake() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wakeLocked()
}

func (s *segment) wakeLocked() {
	for t := range s.mu.subs {
		t.wake()
	}
}
