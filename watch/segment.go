package watch

import (
	"fmt"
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
	span   keyspace.Span
	source *source

	mu struct {
		sync.Mutex
		entries []*entry
		bytes   int
		floor   int64
		// resolved is the revision up to which all events of the span are known. It is the highest
		// revision that watches may have seen.
		resolved int64
		// have is the revision up to which the store of the segment's source replica is complete.
		// It is below resolved while that replica lags behind the previous source, or has not yet
		// stored events that were delivered early (see [stagedParts]).
		have int64
		// inherited is the revision up to which events from the source are duplicates and must be
		// skipped. It starts as the resolved revision of the segments that this segment replaced,
		// and rises when events are delivered early (see [stagedParts]).
		inherited int64
		// staged is the revision of the last event that was delivered early, from a cross-shard
		// transaction that the store has not applied yet (see [stagedParts]). It is 0 once the
		// store has that event.
		staged int64
		// since is the highest resolved revision of any earlier segment for these keys. The source
		// may deliver events up to that revision again, so the [revisionTracker] may advance this
		// segment only once it has reached since.
		since  int64
		frozen bool
		subs   map[*task]struct{}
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
// contentsUpTo wakes no task, because each waiting group consults the tracker itself.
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
		s.mu.resolved = rev
	}
	return s.contentsLocked()
}

// covers reports whether all events above pos, up to resolved, are in memory.
func (v contents) covers(pos int64) bool { return v.floor <= pos || v.resolved <= pos }

// between returns the entries of revisions in (pos, to].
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
		s.mu.entries = append(s.mu.entries, e)
		s.mu.bytes += e.size() + entryOverhead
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
		s.mu.bytes += e.size() + entryOverhead
	}
	s.mu.entries = append(s.mu.entries, entries...)
	s.mu.have = max(s.mu.have, first-1)
	s.mu.resolved, s.mu.inherited, s.mu.staged = last, last, last
	s.trimLocked(limit)
	if invariants.Enabled {
		s.checkLocked(len(entries) + 1)
	}
	return true
}

// storedLocked notes that the source's store is complete up to rev.
func (s *segment) storedLocked(rev int64) {
	s.mu.have = max(s.mu.have, rev)
	if s.mu.staged != 0 && rev >= s.mu.staged {
		// The store now has the events that were delivered early, so it is complete up to the
		// resolved revision. Since that delivery, only the revision tracker has raised the resolved
		// revision, and the tracker never skips a missing event.
		s.mu.have, s.mu.staged = max(s.mu.have, s.mu.resolved), 0
	}
}

// pass advances the segment to rev without buffering the events, and empties the ring buffer. It is
// used while there are no watchers.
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
	s.mu.entries, s.mu.bytes, s.mu.floor = nil, 0, s.mu.resolved
	s.wakeLocked()
}

// trimLocked drops the oldest revisions, each as a whole, until the ring buffer is within its
// limit. The newest revision always stays.
func (s *segment) trimLocked(limit int) {
	n := len(s.mu.entries)
	drop := 0
	for s.mu.bytes > limit && drop < n {
		rev, end, size := s.mu.entries[drop].rev, drop, 0
		for end < n && s.mu.entries[end].rev == rev {
			size += s.mu.entries[end].size() + entryOverhead
			end++
		}
		if end == n {
			break
		}
		drop, s.mu.floor = end, rev
		s.mu.bytes -= size
	}
	// Readers share the array, so the dropped entries cannot be cleared. They are freed when append
	// next reallocates it.
	s.mu.entries = s.mu.entries[drop:]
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
		s.mu.entries, s.mu.bytes = nil, 0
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

// readable returns the revision up to which the segment is resolved and its source's store is
// complete.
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
