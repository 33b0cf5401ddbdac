package manager

import (
	"context"
	"slices"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// A corrupt replica must not remain the raft leader, because it cannot send a snapshot. A replica
// that needs a snapshot would never catch up. That can block an ownership transfer, a split, a
// merge, or a commit that needs this replica for the quorum.
//
// A planned ownership transfer normally moves the leadership (follow.go). If that does not happen
// in time, the replica transfers only its leadership, and the shard fails over.

// stepDownAfter is how long a corrupt raft leader waits for a planned ownership transfer.
const stepDownAfter = 2 * time.Second

// overdueLeader returns the corrupt replica if it has to give up its raft leadership now, and nil
// otherwise. A replica that cannot apply its log does not wait for a planned transfer.
func (rp *repairer) overdueLeader(p replicaID, d *damage, now time.Time) *shard.Replica {
	l := rp.replicas.all()[p.shard]
	if l == nil || l.replica != p.replica || !l.Leads() {
		d.leadsSince = time.Time{}
		return nil
	}
	if d.leadsSince.IsZero() {
		d.leadsSince = now
	}
	if l.Broken() == nil && now.Sub(d.leadsSince) < rp.stepDownAfter {
		return nil
	}
	return l.Replica
}

// stepDown transfers the raft leadership of a corrupt replica to another voter. Repeated calls try
// the voters in turn. A voter that is being removed qualifies too, because it can still send a
// snapshot.
func (rp *repairer) stepDown(ctx context.Context, leader *shard.Replica, d *damage) {
	id := leader.Shard()
	voters := slices.DeleteFunc(slices.Clone(rp.placement.described(id).GetReplicas()), func(r *kvdpb.Replica) bool {
		return r.Member == rp.member || r.NonVoting || !rp.alive(r.Member) || rp.stopping(r.Member)
	})
	if len(voters) == 0 {
		return
	}
	d.tries++
	to := voters[d.tries%len(voters)]
	// An attempt stalls the shard. A leader that still applies its log therefore yields only to an
	// intact replica that has caught up.
	if leader.Broken() == nil && (rp.placement.Corrupt(id, to.Member) ||
		rp.peers.reportsDamage(ctx, id, to.Member) || rp.peers.ask(ctx, leader, to) != caughtUp) {
		return
	}
	if err := leader.StepDown(ctx, to.Replica); err != nil {
		rp.say(replicaID{id, leader.ID()}, d, "leadership has not moved away from a damaged replica yet", err)
	}
}
