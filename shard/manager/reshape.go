package manager

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// A shard's owner adds and removes replicas until the raft group matches the shard's descriptor in
// the placement group. Before each step, the owner reads the descriptor and raft's membership
// linearizably, and derives the step from them. So a new owner continues where the previous owner
// stopped. A repeated step is rejected or has no effect.

// change is a step that brings a shard's Raft membership closer to its descriptor.
type change string

const (
	// changeAdd adds the replica to the raft group as non-voting.
	changeAdd change = "add"
	// changeRequest queries the replica's applied index.
	changeRequest change = "ask"
	// changePromote makes the replica a voter.
	changePromote change = "promote"
	// changeTellPromoted reports to placement that the replica is a voter, or that a learner's
	// replica has caught up.
	changeTellPromoted change = "tell promoted"
	// changeGiveUp asks the placement group to remove a joining replica that can never catch up.
	changeGiveUp change = "give up"
	// changeHandOver transfers the ownership, because the owner's own replica is being removed.
	changeHandOver change = "hand over"
	// changeLetGo reports to the placement group that the replica that is being rebuilt can be
	// removed, because the shard's other replicas have a quorum without it.
	changeLetGo change = "let go"
	// changeRemove removes the replica from the raft group.
	changeRemove change = "remove"
	// changeTellDropped reports to placement that the replica was removed from the group.
	changeTellDropped change = "tell dropped"
)

// progress is the catch-up status of a joining replica.
type progress uint8

const (
	unasked progress = iota
	behind
	caughtUp
	unfed
)

// reshapeStep is a membership change and the replica that it applies to. For changeHandOver, that
// replica is the next owner.
type reshapeStep struct {
	change  change
	replica *kvdpb.Replica
}

// decideChange returns the next membership change for a shard whose serving owner is the replica
// self, or false if there is none now. home is the member that should own the shard, or zero if any
// member may. sound reports whether a member is alive and its replica has not diverged.
func decideChange(d *kvdpb.Descriptor, g multiraft.Membership, self, home uint64, p progress, alive, sound func(member uint64) bool) (reshapeStep, bool) {
	for _, r := range d.Replicas {
		_, votes := g.Voters[r.Replica]
		_, follows := g.NonVoting[r.Replica]
		switch {
		case r.Joining && (votes || r.Learner && p == caughtUp):
			return reshapeStep{changeTellPromoted, r}, true
		case r.Joining && !follows:
			return reshapeStep{changeAdd, r}, true
		case r.Joining && p == unasked:
			return reshapeStep{changeRequest, r}, true
		case r.Joining && p == caughtUp:
			return reshapeStep{changePromote, r}, true
		case r.Joining && p == unfed:
			return reshapeStep{changeGiveUp, r}, true
		case r.Joining:
			return reshapeStep{}, false
		case r.Leaving && !votes && !follows:
			return reshapeStep{changeTellDropped, r}, true
		case r.Leaving && r.Replica == self:
			to := successor(d, g, self, home, sound)
			if to == nil {
				to = successor(d, g, self, home, alive)
			}
			return reshapeStep{changeHandOver, to}, to != nil
		case r.Leaving:
			return reshapeStep{changeRemove, r}, !votes || survives(g, r, alive)
		case r.Rebuild && r.Replica == self:
			to := successor(d, g, self, home, sound)
			return reshapeStep{changeHandOver, to}, to != nil
		case r.Rebuild:
			return reshapeStep{changeLetGo, r}, survives(g, r, sound)
		}
	}
	return reshapeStep{}, false
}

// successor returns a voter that can take over the shard from the replica with the ID self, or nil.
// It prefers the voter on the member with the ID home. Otherwise it returns the voter that was
// added last. If the replica self is being moved, that voter is its replacement.
func successor(d *kvdpb.Descriptor, g multiraft.Membership, self, home uint64, alive func(uint64) bool) *kvdpb.Replica {
	var best *kvdpb.Replica
	for _, r := range d.Replicas {
		if _, votes := g.Voters[r.Replica]; !votes || r.Leaving || r.Rebuild || r.Replica == self || !alive(r.Member) {
			continue
		}
		if r.Member == home {
			return r
		}
		if best == nil || r.Replica > best.Replica {
			best = r
		}
	}
	return best
}

// survives reports whether the group would keep its quorum if r were removed: a majority of the
// remaining voters must be alive.
func survives(g multiraft.Membership, r *kvdpb.Replica, alive func(uint64) bool) bool {
	rest, up := 0, 0
	for replica, member := range g.Voters {
		if replica == r.Replica {
			continue
		}
		rest++
		if alive(member) {
			up++
		}
	}
	return replication.IsQuorum(up, rest)
}

// reshapePause is the delay before a blocked replica change is checked again.
const reshapePause = 250 * time.Millisecond

// reshapeAll starts a step for each locally served shard that has a replica change in progress.
func (m *Manager) reshapeAll(v situation) {
	for _, d := range v.shards {
		if v.local[d.Shard].serving && d.Changing() != nil {
			m.reshape(d.Shard)
		}
	}
}

// reshape runs the next step of a shard's replica change in the background, unless a step is
// already running.
func (m *Manager) reshape(id uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.mu.records.at(id)
	if r.reshaping {
		return
	}
	r.reshaping = m.runner.spawn(func() {
		ctx, cancel := context.WithTimeout(m.runner.ctx, stepTimeout)
		acted, err := m.reshapeOnce(ctx, id)
		cancel()
		if err != nil && m.runner.ctx.Err() == nil {
			m.log.Info("retrying a replica change", zap.Uint64("shard", id), zap.Error(err))
		}
		if !acted || err != nil {
			timeutil.Sleep(m.runner.ctx, reshapePause)
		}
		m.note(id, func(r *record) { r.reshaping = false })
		m.Wake()
	})
}

// reshapeOnce runs the next step of a shard's replica change.
func (m *Manager) reshapeOnce(ctx context.Context, id uint64) (acted bool, err error) {
	r, ok := m.Replica(id)
	if !ok || !r.Serving() {
		return false, nil
	}
	d, err := m.placement.current(ctx, id, r.ID())
	if d == nil || err != nil {
		return false, err
	}
	g, err := m.cfg.Raft.Membership(ctx, id)
	if err != nil {
		return false, fmt.Errorf("read the membership of the raft group: %w", err)
	}
	p := unasked
	home, _ := m.home(d)
	sound := func(member uint64) bool { return m.cfg.Alive(member) && !m.placement.Corrupt(id, member) }
	step, ok := decideChange(d, g, r.ID(), home, p, m.cfg.Alive, sound)
	if ok && step.change == changeRequest {
		p = m.peers.query(ctx, r, step.replica)
		step, ok = decideChange(d, g, r.ID(), home, p, m.cfg.Alive, sound)
	}
	if m.Corrupt(id) || ok && step.change == changeHandOver {
		// A corrupt replica cannot send snapshots. So it transfers the ownership before any other
		// step, and is not chosen as the successor while there is an intact one.
		intact := func(member uint64) bool { return sound(member) && !m.peers.reportsDamage(ctx, id, member) }
		if to := successor(d, g, r.ID(), home, intact); to != nil {
			step, ok = reshapeStep{changeHandOver, to}, true
		}
	}
	if !ok {
		return false, nil
	}
	if err := m.change(ctx, r, d, g, step, sound); err != nil {
		return false, fmt.Errorf("%s replica %d on member %016x: %w", step.change, step.replica.Replica, step.replica.Member, err)
	}
	m.log.Info("changed a shard's replicas", zap.Uint64("shard", id), zap.String("change", string(step.change)),
		zap.Uint64("replica", step.replica.Replica), zap.String("member", fmt.Sprintf("%016x", step.replica.Member)))
	return true, nil
}

func (m *Manager) change(
	ctx context.Context, r *shard.Replica, d *kvdpb.Descriptor, g multiraft.Membership, step reshapeStep, sound func(member uint64) bool,
) error {
	id, to := d.Shard, step.replica
	switch step.change {
	case changeAdd:
		if err := m.trim(ctx, r); err != nil {
			return err
		}
		return m.cfg.Raft.AddNonVoting(ctx, id, to.Replica, to.Member, g.ConfigChangeID)
	case changePromote:
		return m.cfg.Raft.AddReplica(ctx, id, to.Replica, to.Member, g.ConfigChangeID)
	case changeTellPromoted:
		return m.placement.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_PromoteReplica{
			PromoteReplica: &kvdpb.PromoteReplica{Shard: id, Replica: to.Replica, Learner: to.Learner}}})
	case changeLetGo:
		applied, _ := r.Applied()
		if err := m.canRemove(ctx, replicaID{id, r.ID()}, applied, g, to, sound); err != nil {
			return err
		}
		return m.placement.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RemoveReplica{
			RemoveReplica: &kvdpb.RemoveReplica{Shard: id, Config: d.Config, Replica: to.Replica}}})
	case changeGiveUp:
		return m.placement.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RemoveReplica{
			RemoveReplica: &kvdpb.RemoveReplica{Shard: id, Config: d.Config, Replica: to.Replica}}})
	case changeHandOver:
		return m.giveTo(ctx, r, to)
	case changeRemove:
		if _, votes := g.Voters[to.Replica]; votes && m.cfg.Alive(to.Member) {
			// The replica to be removed is alive, so the quorum may currently depend on it. Remove
			// it only once enough other replicas have caught up, or writes would have to wait for
			// them.
			applied, _ := r.Applied()
			if err := m.canRemove(ctx, replicaID{id, r.ID()}, applied, g, to, m.cfg.Alive); err != nil {
				return err
			}
		}
		return m.cfg.Raft.RemoveReplica(ctx, id, to.Replica, g.ConfigChangeID)
	case changeTellDropped:
		return m.placement.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_DropReplica{
			DropReplica: &kvdpb.DropReplica{Shard: id, Replica: to.Replica}}})
	}
	return fmt.Errorf("unknown change %q", step.change)
}

// canRemove returns an error unless the given replica (out) can be removed safely. A majority of
// the remaining voters must have reached the owner's applied index, and be on members for which the
// function sound returns true.
func (m *Manager) canRemove(
	ctx context.Context, owner replicaID, applied uint64, g multiraft.Membership, out *kvdpb.Replica, sound func(member uint64) bool,
) error {
	ctx, cancel := context.WithTimeout(ctx, m.cfg.scaled(queryTimeout))
	defer cancel()
	var wg sync.WaitGroup
	var ready atomic.Int64
	rest := 0
	for replica, member := range g.Voters {
		if replica == out.Replica {
			continue
		}
		rest++
		switch {
		case !sound(member):
		case replica == owner.replica:
			ready.Add(1)
		default:
			wg.Go(func() {
				if m.peers.reaches(ctx, owner.shard, &kvdpb.Replica{Replica: replica, Member: member}, applied) == caughtUp {
					ready.Add(1)
				}
			})
		}
	}
	wg.Wait()
	if n := int(ready.Load()); !replication.IsQuorum(n, rest) {
		return fmt.Errorf("only %d of the %d other replicas are intact and caught up", n, rest)
	}
	return nil
}

// trim truncates the raft log before a replica joins, so that the new replica starts from a
// snapshot. A shard that was created by a split needs this, because its log does not have all its
// data. A snapshot is also faster than replaying the log.
//
// Another replica, whose log is not truncated, may become the leader first and send only the log.
// The new replica detects that (shard.PhaseUnfed) and is replaced.
func (m *Manager) trim(ctx context.Context, r *shard.Replica) error {
	err := m.cfg.Raft.RequestSnapshot(ctx, r.Shard(), true, 0)
	if errors.Is(err, multiraft.ErrRejected) {
		// Raft rejects the request if nothing was applied since the last snapshot. That snapshot
		// may not have truncated the log up to its own index, so apply a no-op entry and request
		// another snapshot.
		if err = r.Nudge(ctx); err == nil {
			err = m.cfg.Raft.RequestSnapshot(ctx, r.Shard(), true, 0)
		}
	}
	if err != nil {
		return fmt.Errorf("cut the log: %w", err)
	}
	return nil
}
