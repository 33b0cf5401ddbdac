package safety

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// watchEvery is how often the sequencer's member counts the Raft groups that cannot tolerate a
// failure. It need not be shorter, because the alert on that count fires only after minutes.
const watchEvery = 20 * time.Second

// Watch periodically counts the Raft groups that cannot tolerate a failure, so that a metrics
// scrape need not query the whole cluster. It counts only while this member is the sequencer, and
// runs until ctx ends.
func (s *Safety) Watch(ctx context.Context) {
	for range timeutil.EveryAfter(ctx, watchEvery) {
		n := 0
		if s.cfg.Leads() {
			n = len(Fragile(s.Look(ctx).Groups))
		}
		s.fragile.Store(int64(n))
	}
}

// Fragile returns the number of Raft groups that cannot tolerate a failure, as last counted by
// Watch.
func (s *Safety) Fragile() int { return int(s.fragile.Load()) }
