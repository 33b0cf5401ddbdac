package scheduler

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/balance"
	"github.com/kvd-io/kvd/placement/clusterstate"
)

const (
	// settleFor is how long replicas must be uneven over zones or members before they move. Members
	// that start together then get their replicas in one go, and an operator's next command does
	// not find its shard busy because of the previous one.
	settleFor = 10 * time.Second
	// retryAfter is the pause before a rule is tried again that could not act yet.
	retryAfter = 500 * time.Millisecond
)

// Scheduler holds the table of operations and the rules' history. It is not safe for concurrent
// use.
type Scheduler struct {
	table, ended []*Operation
	balancer     *balance.Balancer
	// held lists the replicas that are placed for load, as of the last load report.
	held balance.Held
	// uneven is true if replicas have been uneven since unevenSince.
	uneven      bool
	unevenSince time.Duration
}

// New returns a scheduler without operations or history.
func New() *Scheduler { return &Scheduler{balancer: balance.New()} }

// Decide returns the steps to take now. The caller reports the outcome of each with Report.
//
// now is the time on a monotonic clock. Call Decide again after any step, when the snapshot
// changes, and after the duration next, unless that is 0.
func (s *Scheduler) Decide(snap Snapshot, now time.Duration) (steps []Step, next time.Duration) {
	s.retire(&snap)
	r := s.newRound(&snap, now)
	r.noteEvenness()
	for _, rule := range rules {
		rule(r)
	}
	for _, down := range snap.Down {
		r.callAgain(replication.LostAfter - down)
		r.callAgain(clusterstate.RepairAfter(snap.View.Settings) - down)
	}
	if len(r.plan.Commands()) > 0 { // the rules after the first command have yet to run
		r.callAgain(retryAfter)
	}
	return r.steps, r.next
}

// noteEvenness records how long replicas have been uneven over zones or members.
func (r *round) noteEvenness() {
	uneven := !r.plan.Even()
	if uneven && !r.uneven {
		r.unevenSince = r.now
	}
	if r.uneven = uneven; uneven {
		r.callAgain(r.unevenSince + settleFor - r.now)
	}
}

// settled reports whether replicas may move for zones and replica counts.
func (r *round) settled() bool { return r.snap.Asked || r.uneven && r.now-r.unevenSince >= settleFor }

// Bottlenecks returns the overloaded members that no rule can relieve, as of the last load report.
func (s *Scheduler) Bottlenecks() []balance.Bottleneck { return slices.Clone(s.balancer.Bottlenecks()) }

// NeedsBoundaries reports whether the next load report should include possible split keys.
func (s *Scheduler) NeedsBoundaries() bool { return s.balancer.NeedsBoundaries() }
