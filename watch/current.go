package watch

import (
	"context"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/shard/ownership"
)

// reading holds the current revision, compaction revision and auth version that the sequencer
// reports when a watch starts.
type reading struct {
	// revision is the current revision. Every write that starts later gets a higher revision.
	revision int64
	// compacted is the compaction revision; 0 if it is not known.
	compacted int64
	// The field asked is true if these values came from the sequencer, and false if they are this
	// member's local fallback. auth is the auth version that the sequencer reported.
	confirmed bool
	auth      uint64
}

// recordGrant updates the hub's highest known revision and compaction revision from a sequencer
// response, and returns the response's values. A watch that starts after a compaction must not see
// compacted values, even though replicas and buffered events may still hold them.
func (h *Hub) recordGrant(g ownership.Grant) reading {
	h.saw(g.First)
	syncutil.RaiseAtomic(&h.compacted, g.Reading.CompactRevision)
	return reading{revision: g.First, compacted: g.Reading.CompactRevision, confirmed: true, auth: g.Reading.AuthVersion}
}

// sequencerFailure records when a request to the sequencer last failed. For a short time afterward,
// new watches skip the request, so that they do not each wait for a timeout.
type sequencerFailure struct {
	sync.Mutex
	failed time.Time
}

// now asks the sequencer for the current revision. If the sequencer is unreachable, it uses the
// largest revision known locally. That is safe: later writes get larger revisions, so the watch
// misses nothing and at most receives some older events. As in etcd, watches therefore work on a
// partitioned member. now fails only if ctx ends.
func (h *Hub) now(ctx context.Context) (reading, error) {
	if g, ok := h.cfg.Revisions.TryCurrent(); ok {
		return h.recordGrant(g), nil
	}
	return h.querySequencer(ctx)
}

// querySequencer implements now for a sequencer on another member.
func (h *Hub) querySequencer(ctx context.Context) (reading, error) {
	h.current.Lock()
	recent := time.Since(h.current.failed) < currentTimeout
	h.current.Unlock()
	if !recent {
		asked, cancel := context.WithTimeout(ctx, timeutil.ScaleTimeout(currentTimeout, h.cfg.Election))
		g, err := h.cfg.Revisions.Current(asked)
		cancel()
		if err == nil {
			return h.recordGrant(g), nil
		}
		// A client that gives up says nothing about the sequencer. The fallback would send older
		// events to the new watches of all other clients.
		if ctx.Err() == nil {
			h.current.Lock()
			h.current.failed = time.Now()
			h.current.Unlock()
		}
	}
	if err := ctx.Err(); err != nil {
		return reading{}, err
	}
	return reading{revision: h.seen.Load(), compacted: h.cfg.Compacted()}, nil
}

// Batch calls handle, which passes requests to Create, Cancel and Progress. The client must have
// sent all these requests before the call of Batch. They then share one round trip to the
// sequencer, because its response reflects every write, compaction and auth change that was
// complete when any of them was sent.
func (s *Stream) Batch(handle func() error) error {
	s.batching = true
	defer func() { s.batching, s.shared = false, reading{} }()
	return handle()
}

// now returns the sequencer's response for the request that the stream is handling.
func (s *Stream) now(ctx context.Context) (reading, error) {
	if s.shared.confirmed {
		return s.shared, ctx.Err()
	}
	// A local sequencer needs no round trip, so its responses are not shared.
	if g, ok := s.hub.cfg.Revisions.TryCurrent(); ok {
		return s.hub.recordGrant(g), nil
	}
	now, err := s.hub.querySequencer(ctx)
	if s.batching {
		s.shared = now
	}
	return now, err
}

// stopSharing makes the next request of a batch query the sequencer again. It is called if the
// batch may have been delayed, so that a watch from "now" does not start at a revision that has
// been compacted meanwhile.
func (s *Stream) stopSharing() {
	if s.batching {
		s.shared = reading{}
	}
}
