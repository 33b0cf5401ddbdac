package watch

import "sync/atomic"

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
