package watch

import (
	"sync"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard"
)

// source is where a shard's events come from: either a local replica, or a stream from another
// member. It supplies the events to the shard's segments.
type source struct {
	shard uint64
	// local is set if the replica is on this member, so that its store can be read.
	local bool
	// serial is a unique number. It defines the lock order among sources of the same shard.
	serial uint64

	mu struct {
		sync.Mutex
		// generation and span come from the replica's descriptor. For a local source, these three
		// fields change only while both this lock and Hub.mu are held. A reader may therefore hold
		// either lock.
		generation uint64
		span       keyspace.Span
		segments   []*segment
		// applied is the raft index up to which the source has delivered events.
		applied uint64
		// last is the largest revision known to be applied.
		last int64
		// responses queues the resolved revisions that the shard's owner has reported, until this
		// source has applied the Raft index in each report.
		responses []shard.Resolved
		// followers holds the tasks that stream this source's events to other members. The tasks
		// are woken whenever the applied Raft index advances, even without events. The receiving
		// members need that index, because they use an owner's resolved revision only after its
		// Raft index is applied.
		followers map[*task]struct{}
	}
}

// maxResponses limits how many responses from a shard's owner a source queues until it has applied
// their Raft index. When the queue is full, the oldest response is dropped.
const maxResponses = 4

// onResponse processes a resolved revision that the shard's owner has reported. The report advances
// the segments within the span that it names. It is ignored unless the owner and this source have
// the same descriptor generation. If this source has not applied the report's Raft index yet, the
// report is queued until then, and answer returns true.
func (s *source) onResponse(r shard.Resolved) (waiting bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Applied <= s.mu.applied {
		s.creditLocked(r)
		return false
	}
	if r.Generation < s.mu.generation {
		return false
	}
	if len(s.mu.responses) == maxResponses {
		s.mu.responses = append(s.mu.responses[:0], s.mu.responses[1:]...)
	}
	s.mu.responses = append(s.mu.responses, r)
	return true
}

func (s *source) creditLocked(r shard.Resolved) {
	if invariants.Enabled {
		invariants.Assert(r.Applied <= s.mu.applied, "watch: a response for index %d is used at index %d", r.Applied, s.mu.applied)
	}
	if r.Generation != s.mu.generation {
		// The owner's response has a different descriptor generation, so it may describe a
		// different key range. Ignore it, and wake the groups so that they query again.
		for _, seg := range s.mu.segments {
			seg.wake()
		}
		return
	}
	for _, seg := range s.mu.segments {
		if r.Span.ContainsSpan(seg.span) {
			seg.credit(r.Revision)
		}
	}
}

func (s *source) generation() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.generation
}

func (s *source) follow(t *task) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.followers == nil {
		s.mu.followers = map[*task]struct{}{}
	}
	s.mu.followers[t] = struct{}{}
}

func (s *source) unfollow(t *task) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.followers, t)
}

// reachLocked advances the source's applied Raft index, and processes the owner's responses that
// were queued until that index was applied.
func (s *source) reachLocked(applied uint64) {
	if applied > s.mu.applied {
		s.mu.applied = applied
		for t := range s.mu.followers {
			t.wake()
		}
	}
	if len(s.mu.responses) == 0 {
		return
	}
	waiting := s.mu.responses[:0]
	for _, r := range s.mu.responses {
		if r.Applied <= s.mu.applied {
			s.creditLocked(r)
		} else {
			waiting = append(waiting, r)
		}
	}
	s.mu.responses = waiting
}

// awaits reports whether this source has queued a response from the shard's owner that resolves seg
// up to at least rev. A response is queued until the source has applied the response's Raft index.
// A response with a newer descriptor generation also counts, because it will resolve the segments
// that replace seg after the split.
func (s *source) awaits(seg *segment, rev int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.mu.responses {
		if r.Revision >= rev && (r.Generation > s.mu.generation || r.Span.ContainsSpan(seg.span)) {
			return true
		}
	}
	return false
}
