package watch

import (
	"context"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/timeouts"
	"github.com/kvd-io/kvd/shard/ownership"
)

// reading is the sequencer's state when a watch starts.
type reading struct {
	// revision is below the revision of every write that starts later.
	revision int64
	// compacted is the compaction revision; 0 if it is not known.
	compacted int64
	// asked means that the sequencer responded. auth is the auth version in its response.
	asked bool
	auth  uint64
}

// recordGrant records a sequencer response. A watch that starts after a compaction must not see
// compacted values, even though replicas and entries may still hold them.
func (h *Hub) recordGrant(g ownership.Grant) reading {
	h.saw(g.First)
	raise(&h.compacted, g.Stamp.CompactRevision)
	return reading{revision: g.First, compacted: g.Stamp.CompactRevision, asked: true, auth: g.Stamp.AuthVersion}
}

// sequencerFailure records when the sequencer last timed out, so that new watches do not all wait.
type sequencerFailure struct {
	sync.Mutex
	failed time.Time
}

// now asks the sequencer for the current revision. If the sequencer is unreachable, it uses the
// largest revision known locally. That is safe, because later writes get larger revisions and the
// watch only sees more of the past. So, as in etcd, watches work on a partitioned member. The only
// error is that of ctx.
func (h *Hub) now(ctx context.Context) (reading, error) {
	if g, ok := h.cfg.Revisions.TryCurrent(); ok {
		return h.recordGrant(g), nil
	}
	h.current.Lock()
	recent := time.Since(h.current.failed) < currentTimeout
	h.current.Unlock()
	if !recent {
		asked, cancel := context.WithTimeout(ctx, timeouts.Scale(currentTimeout, h.cfg.Election))
		g, err := h.cfg.Revisions.Current(asked)
		cancel()
		if err == nil {
			return h.recordGrant(g), nil
		}
		h.current.Lock()
		h.current.failed = time.Now()
		h.current.Unlock()
	}
	if err := ctx.Err(); err != nil {
		return reading{}, err
	}
	return reading{revision: h.seen.Load()}, nil
}
