package multiraft

import (
	"math"
	"sync"

	"github.com/kvd-io/kvd/internal/backoff"
)

// After a restart, a host starts thousands of tenants' replicas. Two measures keep that short.
//
//   - Dragonboat's workers learn of the replicas in batches, at the next tick.
//   - The previous leader of a group campaigns immediately, so few leaders have to move afterward.
//     That does not disturb a live leader, for the reasons in failover.go.

// restartQueue holds the restarted replicas that the workers do not know yet.
type restartQueue struct {
	mu       sync.Mutex
	replicas []*replica
}

func (q *restartQueue) add(r *replica) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.replicas = append(q.replicas, r)
}

func (q *restartQueue) take() (all []*replica) {
	q.mu.Lock()
	defer q.mu.Unlock()
	all, q.replicas = q.replicas, nil
	return all
}

// announceRestarts is called by the clock at each tick.
func (h *Host) announceRestarts() {
	all := h.restarts.take()
	if len(all) == 0 {
		return
	}
	h.engine.ShowStarts(shardsOf(all))
	for _, r := range all {
		// Raft does not store the leader, but a leader has voted for itself.
		last, err := h.logs.Load().ReadRaftState(r.shard, r.id, math.MaxUint64)
		if err == nil && last.State.Vote == r.id && h.cfg.PreVote {
			h.reclaimLeadership(r, last.State.Term)
		}
	}
	h.wakeUntilReady(all...)
}

// reclaimLeadership makes a replica request pre-votes until there is a leader or a later term, for
// at most two election timeouts.
func (h *Host) reclaimLeadership(r *replica, term uint64) {
	deadline := h.clock.ticks.Load() + 2*h.cfg.electionTicks()
	retry(backoff.New(h.cfg.tick()/8, h.cfg.tick()), func() (again bool) {
		now := h.clock.ticks.Load()
		if l := r.leader.Load(); r.elected.Load() || l != nil && l.Term > term || r.stopped.Load() || now > deadline {
			return false
		}
		return !r.ready.Load() || h.transport.inject(r.timeoutTicks()...) == nil
	})
}
