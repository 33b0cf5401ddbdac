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
func (m *Manager) overdueLeader(p replicaID, d *damage, now time.Time) *shard.Replica {
	l := (*m.replicas.Load())[p.shard]
	if l == nil || l.replica != p.replica || !l.Leads() {
		d.leadsSince = time.Time{}
		return nil
	}
	if d.leadsSince.IsZero() {
		d.leadsSince = now
	}
	if l.Broken() == nil && now.Sub(d.leadsSince) < m.cfg.scaled(stepDownAfter) {
		return nil
	}
	return l.Replica
}

// stepDown transfers the raft leadership of a corrupt replica to another voter. Repeated calls try
// the voters in turn. A voter that is being removed qualifies too, because it can still send a
// snapshot.
func (m *Manager) stepDown(ctx context.Context, leader *shard.Replica, d *damage) {
	id := leader.Shard()
	voters := slices.DeleteFunc(slices.Clone(m.described(id).GetReplicas()), func(r *kvdpb.Replica) bool {
		return r.Member == m.cfg.Member || r.NonVoting || !m.cfg.Alive(r.Member) || m.cfg.Leaves(r.Member)
	})
	if len(voters) == 0 {
		return
	}
	d.tries++
	to := voters[d.tries%len(voters)]
	// An attempt stalls the shard. A leader that still applies its log therefore yields only to an
	// intact replica that has caught up.
	if leader.Broken() == nil && (m.cfg.Placement.Corrupt(id, to.Member) || m.reportsDamage(ctx, id, to.Member) || m.ask(ctx, leader, to) != caughtUp) {
		return
	}
	if err := leader.StepDown(ctx, to.Replica); err != nil {
		m.say(replicaID{id, leader.ID()}, d, "leadership has not moved away from a damaged replica yet", err)
	}
}

// reportsDamage reports whether another member says that its replica of a shard is corrupt.
func (m *Manager) reportsDamage(ctx context.Context, id, member uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, m.cfg.scaled(askTimeout))
	defer cancel()
	status, err := m.cfg.Ask(ctx, member, id)
	return err == nil && status.GetDamaged()
}
