package multiraft

import (
	"math"
	"sync"
)

// After a restart a host has thousands of replicas of further clusters to start. Two things keep
// that short.
//
//   - Dragonboat's workers are told of them together, at the next strike of the clock.
//   - The one that led its group last lets its election timeout run out at once. So leaders return
//     to where they were, and little has to be handed over afterwards. That is safe, and disturbs
//     no leader that lives, for the reasons given at type succession.

// returning are the replicas that the workers have not been told of.
type returning struct {
	mu       sync.Mutex
	replicas []*replica
}

func (w *returning) add(r *replica) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.replicas = append(w.replicas, r)
}

func (w *returning) take() (all []*replica) {
	w.mu.Lock()
	defer w.mu.Unlock()
	all, w.replicas = w.replicas, nil
	return all
}

// welcome is called at each strike.
func (h *Host) welcome() {
	all := h.returning.take()
	if len(all) == 0 {
		return
	}
	h.engine.ShowStarts(shardsOf(all))
	for _, r := range all {
		// Raft does not keep who has led. But that one has voted for itself.
		last, err := h.logs.Load().ReadRaftState(r.shard, r.id, math.MaxUint64)
		if err == nil && last.State.Vote == r.id && h.cfg.PreVote {
			h.standAgain(r, last.State.Term)
		}
	}
	h.wakeUntilReady(all...)
}

// standAgain has a replica ask for pre-votes until the others have started, which a leader or a
// later term tells; for as long as its own timeout may last.
func (h *Host) standAgain(r *replica, term uint64) {
	give := h.clock.strikes.Load() + 2*h.cfg.electionTicks()
	repeat(h.cfg.tick()/8, h.cfg.tick(), func() (again bool) {
		now := h.clock.strikes.Load()
		if l := r.leader.Load(); r.elected.Load() || l != nil && l.Term > term || r.ended.Load() || now > give {
			return false
		}
		return !r.ready.Load() || h.transport.inject(r.runOut()...) == nil
	})
}
