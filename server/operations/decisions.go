package operations

import (
	"sync"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxDecisions is how many decisions are remembered.
const maxDecisions = 20

// decisions holds the most recent automatic decisions.
type decisions struct {
	mu    sync.Mutex
	words []decision
}

type decision struct {
	at   time.Time
	what string
}

func (d *decisions) note(at time.Time, what ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, w := range what {
		d.words = append(d.words, decision{at, w})
	}
	if many := len(d.words) - maxDecisions; many > 0 {
		d.words = append(d.words[:0], d.words[many:]...)
	}
}

// Decisions returns the most recent automatic decisions that were made while this member was the
// sequencer, newest first.
func (o *Operations) Decisions() []*kvdpb.SchedulerDecision {
	d := &o.balancer.recent
	d.mu.Lock()
	defer d.mu.Unlock()
	var told []*kvdpb.SchedulerDecision
	for i := len(d.words) - 1; i >= 0; i-- {
		told = append(told, &kvdpb.SchedulerDecision{SecondsAgo: int64(time.Since(d.words[i].at).Seconds()), What: d.words[i].what})
	}
	return told
}
