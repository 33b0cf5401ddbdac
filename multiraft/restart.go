package multiraft

import (
	"math"
	"sync"

	"github.com/kvd-io/kvd/internal/base/backoff"
)

// After a restart, a host may have to start thousands of tenants' replicas. This file speeds up
// that startup in two ways:
//
//   - Dragonboat's workers are notified of the started replicas in batches, at the next Raft tick.
//   - The previous leader of a group campaigns immediately, so that few leaderships have to be
//     transferred afterward. It requests pre-votes first, so it does not depose a live leader (see
//     failover.go).

// restartQueue holds the restarted replicas that have not been announced to Dragonboat's workers
// yet.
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

// announceRestarts tells Dragonboat's workers about all replicas that have restarted since the last
// tick, and makes the former leaders among them campaign. It is called once per tick.
func (h *Host) announceRestarts() {
	all := h.restarts.take()
	if len(all) == 0 {
		return
	}
	h.engine.ShowStarts(shardsOf(all))
	for _, r := range all {
		// Guess whether this replica was the leader before the restart. Raft does not persist the
		// leader, but a leader has voted for itself.
		last, err := h.logs.Load().ReadRaftState(r.shard, r.id, math.MaxUint64)
		if err == nil && last.State.Vote == r.id && h.cfg.PreVote {
			h.reclaimLeadership(r, last.State.Term)
		}
	}
	h.wakeUntilReady(all...)
}

// reclaimLeadership makes a restarted former leader request pre-votes repeatedly. It stops when the
// group has a leader or a later term, or after two election timeouts.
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
