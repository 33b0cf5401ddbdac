package operations

import (
	"sync"
	"time"

	"github.com/kvd-io/kvd/placement/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxDecisions is how many decisions are remembered.
const maxDecisions = 20

// decisions holds the most recent automatic decisions.
type decisions struct {
	mu    sync.Mutex
	words []decision
	// bottlenecks are those of the last pass.
	bottlenecks []balance.Bottleneck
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

// maxBottlenecks is how many overloaded members are named. The busiest come first.
const maxBottlenecks = 3

func (d *decisions) setBottlenecks(all []balance.Bottleneck) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.bottlenecks = all[:min(len(all), maxBottlenecks)]
}

// Bottlenecks describes the overloaded members that the balancer cannot relieve. Only the
// sequencer's member knows them.
func (o *Operations) Bottlenecks() (lines []string) {
	d := &o.balancer.recent
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, b := range d.bottlenecks {
		lines = append(lines, o.Name(b.Member)+" "+b.What)
	}
	return lines
}
