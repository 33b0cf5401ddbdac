package shard

import (
	"sync"
	"time"
)

// leaseSlack limits how much one merge attempt may extend the leases of the merged shard, in
// addition to the time during which the shard is not served.
//
// The remaining time of each lease is checkpointed before the shard stops for a Freeze, and the
// next owner counts from there. The time between checkpoint and stop is added to the lease, so that
// the stop need not wait for a second checkpoint. This is safe, because no lease expires early, but
// it must not accumulate. A try that fails before the stop adds nothing, because the tenure keeps
// counting in memory. A try that fails after the stop reduces the slack for the next try. Once the
// slack is used up, all leases are checkpointed after the stop. So all tries of one attempt by one
// owner add less than leaseSlack. If the owner fails, the count is lost and leases are extended as
// after any failover.
const leaseSlack = 3 * time.Second

// slackBudget tracks how much of leaseSlack a merge attempt has left.
type slackBudget struct {
	mu      sync.Mutex
	attempt uint64
	spent   time.Duration
}

// left returns by how much a record may overstate a lease's remaining time when the shard stops.
func (b *slackBudget) left(attempt uint64) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.attempt != attempt {
		return leaseSlack
	}
	return max(leaseSlack-b.spent, 0)
}

// spend records that the shard stopped while a record overstated a lease by tooMuch.
func (b *slackBudget) spend(attempt uint64, tooMuch time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.attempt != attempt {
		b.attempt, b.spent = attempt, 0
	}
	b.spent += max(tooMuch, 0)
}
