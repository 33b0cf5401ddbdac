package watch

import (
	"sync"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard"
)

// source feeds segments with a shard's log, from a local replica or from another member's feed.
type source struct {
	shard uint64
	// local is set if the replica is on this member, so that its store can be read.
	local bool
	// serial orders the locks of sources of one shard.
	serial uint64

	mu struct {
		sync.Mutex
		// generation and span come from the replica's descriptor. For a local source, they and
		// segments change only with Hub.mu also held, so either lock suffices for reading.
		generation uint64
		span       keyspace.Span
		segments   []*segment
		// applied is the raft index up to which the source has delivered events.
		applied uint64
		// last is the largest revision known to be applied.
		last int64
		// answers holds the owner's responses whose raft index has not been applied yet.
		answers []shard.Resolved
		// followers are woken when applied advances, even without events, because other members
		// wait for raft indexes.
		followers map[*task]struct{}
	}
}

// maxAnswers limits the queued responses. When the queue is full, the oldest is dropped.
const maxAnswers = 4

// answer processes an owner's resolved revision. It counts only for the span that the owner named,
// only if owner and source have the same generation, and only once the source has applied the
// owner's index. waiting means that the response was queued for that index.
func (s *source) answer(r shard.Resolved) (waiting bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Applied <= s.mu.applied {
		s.creditLocked(r)
		return false
	}
	if r.Generation < s.mu.generation {
		return false
	}
	if len(s.mu.answers) == maxAnswers {
		s.mu.answers = append(s.mu.answers[:0], s.mu.answers[1:]...)
	}
	s.mu.answers = append(s.mu.answers, r)
	return true
}

func (s *source) creditLocked(r shard.Resolved) {
	if invariants.Enabled {
		invariants.Assert(r.Applied <= s.mu.applied, "watch: a response for index %d is used at index %d", r.Applied, s.mu.applied)
	}
	if r.Generation != s.mu.generation {
		// The response is for a different span of the shard. Wake the groups so that they query
		// again.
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

// reachLocked advances the applied index, and processes the responses that were waiting for it.
func (s *source) reachLocked(applied uint64) {
	if applied > s.mu.applied {
		s.mu.applied = applied
		for t := range s.mu.followers {
			t.wake()
		}
	}
	if len(s.mu.answers) == 0 {
		return
	}
	waiting := s.mu.answers[:0]
	for _, r := range s.mu.answers {
		if r.Applied <= s.mu.applied {
			s.creditLocked(r)
		} else {
			waiting = append(waiting, r)
		}
	}
	s.mu.answers = waiting
}

// awaits reports whether a queued response will resolve the segment up to rev. A response from a
// newer generation also counts: it covers the segments that replace this one once the source has
// applied the split.
func (s *source) awaits(seg *segment, rev int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.mu.answers {
		if r.Revision >= rev && (r.Generation > s.mu.generation || r.Span.ContainsSpan(seg.span)) {
			return true
		}
	}
	return false
}
