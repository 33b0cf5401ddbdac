package watch

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"
)

// Phase is the delivery state of a watch.
type Phase int

const (
	// Live watches receive events as they are applied.
	Live Phase = iota
	// CatchingUp watches are reading history.
	CatchingUp
	// Stalled watches wait for their client to read.
	Stalled
)

// State describes the progress of a watch.
type State struct {
	// Client and User are the values passed to Stream.Label.
	Client, User string
	ID           int64
	// Key and RangeEnd are as in the client's request.
	Key, RangeEnd []byte
	Phase         Phase
	// Behind is the number of revisions that the watch lags by, or 0 if it is live.
	Behind int64
	// Queued is the size of the stream's send queue in bytes, and Open the age of the stream.
	Queued int64
	Open   time.Duration
}

// Label records the client and user of the stream, for diagnostics.
func (s *Stream) Label(client, user string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.client, s.mu.user = client, user
}

// States returns up to limit watches, furthest behind first, and the total. limit must be positive.
func (h *Hub) States(limit int) (states []State, total int) {
	h.streams.Lock()
	open := make([]*Stream, 0, len(h.streams.open))
	for s := range h.streams.open {
		if s.stats == &h.stats {
			open = append(open, s)
		}
	}
	h.streams.Unlock()
	now := time.Now()
	for _, s := range open {
		for _, one := range s.states(now) {
			total++
			if states = append(states, one); len(states) >= 4*limit {
				states = furthest(states, limit)
			}
		}
	}
	return furthest(states, limit), total
}

func furthest(states []State, limit int) []State {
	slices.SortStableFunc(states, func(a, b State) int {
		return cmp.Or(cmp.Compare(b.Behind, a.Behind), cmp.Compare(b.Phase, a.Phase),
			cmp.Compare(b.Queued, a.Queued), cmp.Compare(a.Client, b.Client), cmp.Compare(a.ID, b.ID))
	})
	return states[:min(limit, len(states))]
}

func (s *Stream) states(now time.Time) []State {
	newest := s.hub.seen.Load()
	s.mu.Lock()
	defer s.mu.Unlock()
	stalled := make(map[*watcher]bool, len(s.mu.stalled))
	for _, w := range s.mu.stalled {
		stalled[w] = true
	}
	states := make([]State, 0, len(s.mu.watchers))
	for _, w := range s.mu.watchers {
		if w.compacted {
			continue
		}
		one := State{Client: s.mu.client, User: s.mu.user, ID: w.id, Queued: s.cost.Load(), Open: now.Sub(s.opened)}
		one.Key, one.RangeEnd = rangeOf(w.span)
		switch g := w.group.Load(); {
		case stalled[w]:
			one.Phase, one.Behind = Stalled, max(newest-w.last, 0)
		case g != nil && !g.live:
			one.Phase, one.Behind = CatchingUp, max(newest-g.pos.Load(), 0)
		}
		states = append(states, one)
	}
	return states
}

type counters struct {
	streams, watchers, slow, pending, events atomic.Int64
	rounds                                   atomic.Int64
}

// Stats is a snapshot of the hub's counters.
type Stats struct {
	// Streams and Watchers count the open streams and watches. Slow counts the watches that are
	// waiting for their client to read.
	Streams, Watchers, Slow int64
	// PendingEvents counts the events in the streams' send queues, once per watch.
	PendingEvents int64
	// Cohorts counts the groups of watches that are catching up.
	Cohorts int64
	// Events counts the events delivered so far, once per watch. Rounds counts the batches of
	// queries that asked shard owners for their resolved revision.
	Events, Rounds int64
}

// Stats returns the hub's current counters.
func (h *Hub) Stats() Stats {
	h.groups.Lock()
	cohorts := 0
	for _, cs := range h.groups.cohorts {
		cohorts += len(cs)
	}
	h.groups.Unlock()
	return Stats{
		Streams: h.stats.streams.Load(), Watchers: h.stats.watchers.Load(), Slow: h.stats.slow.Load(),
		PendingEvents: h.stats.pending.Load(), Cohorts: int64(cohorts),
		Events: h.stats.events.Load(), Rounds: h.stats.rounds.Load(),
	}
}
