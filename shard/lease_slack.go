package shard

import (
	"sync"
	"time"
)

// leaseSlack limits how much one merge attempt may extend the client leases of the merged shard, in
// addition to the time during which the shard is not served.
//
// The remaining time of each lease is checkpointed before the owner stops serving for a Freeze, and
// the next owner counts down from that checkpoint. So each lease gains the time between the
// checkpoint and the stop, but the stop need not wait for a second checkpoint. This is safe,
// because no lease expires early. The gain must not accumulate when one merge attempt calls Freeze
// several times:
//   - A Freeze that fails before the stop adds nothing, because the owner keeps counting in memory.
//   - A Freeze that fails after the stop reduces the slack that is left for the next Freeze.
//   - Once the slack is used up, all leases are checkpointed again after the stop.
//
// So one owner extends a lease by less than leaseSlack during one attempt. If the owner fails, the
// count is lost and leases are extended as after any failover.
const leaseSlack = 3 * time.Second

// slackBudget tracks how much longer a merge attempt may still extend client leases, out of
// [leaseSlack].
type slackBudget struct {
	mu      sync.Mutex
	attempt uint64
	spent   time.Duration
}

// left returns how much of [leaseSlack] the given merge attempt has not used yet. A merge extends
// client leases, because the next owner counts their remaining time from a checkpoint that is
// slightly out of date.
func (b *slackBudget) left(attempt uint64) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.attempt != attempt {
		return leaseSlack
	}
	return max(leaseSlack-b.spent, 0)
}

// spend records that the given merge attempt has extended a client lease by the duration tooMuch.
// That is the difference between the lease's checkpointed remaining time and its real remaining
// time when the owner stopped serving.
func (b *slackBudget) spend(attempt uint64, tooMuch time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.attempt != attempt {
		b.attempt, b.spent = attempt, 0
	}
	b.spent += max(tooMuch, 0)
}
