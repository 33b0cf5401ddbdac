package multiraft

import (
	"math"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/inside"
)

// Timing of the first election of a new Raft group. Normally, a new group elects its first leader
// after one to two election timeouts, which is too slow for a shard split. So one replica campaigns
// immediately, as in a leadership transfer. That skips the pre-vote, and the other replicas respond
// even if they have recently heard from a leader.
//
// The campaign can fail for two reasons. Raft ignores the request to campaign while the replica
// applies its first entries, and vote requests are lost until the other replicas have started. The
// campaign is therefore retried until there is a leader. The retries back off, because a new
// campaign discards the votes that are still on their way for the previous one.

const (
	campaignPoll       = time.Millisecond
	minCampaignBackoff = 5 * time.Millisecond
	// votesTimeoutDivisor sets how long the votes of an election may take to arrive: the election
	// timeout divided by this number.
	votesTimeoutDivisor = 8
)

// Campaign makes the local replica of a shard start one election, unless an election is already in
// progress. The replica may lose, or may not be ready to campaign. Use Campaign only for groups
// without a leader, because it deposes a live leader.
func (h *Host) Campaign(shard uint64) error {
	r := h.replica(shard)
	if r == nil {
		return ErrNotFound
	}
	// Load the leader state only once, so that r.electing and r.campaign see the same state.
	// Otherwise r.campaign would restart an election that began between the two calls.
	l := r.leader.Load()
	if r.electing(l, 0) {
		return nil
	}
	return r.campaign(l)
}

// electing reports whether the leader event l shows an election that began so recently that its
// votes may still be arriving. Only elections in a term higher than the last argument count.
func (r *replica) electing(l *leadership, after uint64) bool {
	return l != nil && l.Leader == 0 && l.Term > after && time.Since(l.at) < r.host.cfg.Election/votesTimeoutDivisor
}

// campaign starts an election. l is the last leader event that the caller has seen.
func (r *replica) campaign(l *leadership) error {
	if r.leading.Load() {
		return nil
	}
	candidate := uint64(0)
	if l != nil && l.Leader == 0 {
		candidate = l.Term
	}
	return r.host.transport.inject(inside.Stand(r.shard, r.id, candidate)...)
}

// campaignAtStart makes a newly started replica campaign repeatedly, until its group has elected a
// leader, the replica stops, or ten election timeouts have passed. It does not resume if that first
// leader is deposed later.
func (h *Host) campaignAtStart(r *replica) {
	deadline := time.Now().Add(10 * h.cfg.Election)
	delay := timeutil.NewBackoff(minCampaignBackoff, h.cfg.Election/2)
	var step func()
	step = func() {
		if r.elected.Load() || h.ctx.Err() != nil || h.replica(r.shard) != r || time.Now().After(deadline) {
			return
		}
		wait := campaignPoll
		if r.ready.Load() && r.campaign(r.leader.Load()) == nil {
			wait = delay.Next()
		}
		time.AfterFunc(wait, step)
	}
	step()
}

// retryTransfer makes the target of a leadership transfer campaign again, in case Raft has ignored
// the leader's request. Raft ignores the request while the replica has committed entries to apply,
// and the leader then rejects proposals for an election timeout. The retries end when the replica's
// leader or term changes, or after half an election timeout.
func (h *Host) retryTransfer(shard uint64) {
	r := h.replica(shard)
	if r == nil {
		return
	}
	before := r.leader.Load()
	if before == nil || before.Leader == 0 {
		return
	}
	deadline := time.Now().Add(h.cfg.Election / 2)
	retry(timeutil.NewBackoff(minCampaignBackoff, h.cfg.Election), func() (again bool) {
		return r.leader.Load() == before && h.ctx.Err() == nil && h.replica(shard) == r &&
			time.Now().Before(deadline) && r.campaign(before) == nil
	})
}

// After a restart, a host may have to start thousands of tenants' replicas. The code below speeds
// up that startup in two ways:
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
	retry(timeutil.NewBackoff(h.cfg.tick()/8, h.cfg.tick()), func() (again bool) {
		now := h.clock.ticks.Load()
		if l := r.leader.Load(); r.elected.Load() || l != nil && l.Term > term || r.stopped.Load() || now > deadline {
			return false
		}
		return !r.ready.Load() || h.transport.inject(r.timeoutTicks()...) == nil
	})
}
