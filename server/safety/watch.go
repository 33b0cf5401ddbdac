package safety

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/internal/tick"
)

// watchEvery is how often the sequencer's member counts the fragile groups. The alert waits for
// minutes anyway.
const watchEvery = 20 * time.Second

// Watch counts the fragile groups while this member is the sequencer, until ctx ends, so that a
// metrics scrape need not query the whole cluster.
func (s *Safety) Watch(ctx context.Context) {
	for range tick.After(ctx, watchEvery) {
		n := 0
		if s.cfg.Leads() {
			n = len(Fragile(s.Look(ctx).Groups))
		}
		s.fragile.Store(int64(n))
	}
}

// Fragile returns the number of fragile groups that Watch last counted.
func (s *Safety) Fragile() int { return int(s.fragile.Load()) }
