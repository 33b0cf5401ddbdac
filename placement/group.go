package placement

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The placement group's raft membership follows the member list in the cluster state. Every member
// has a replica, through which it receives the map of key ranges to shards. Package clusterstate
// decides which replicas vote, and repair adds more (see extra_voters.go). A new replica starts as
// non-voting and is promoted only after it reports that it has caught up, so no quorum counts a
// process that never started. A removed member's placement replica is removed last, because the
// member needs the map until all its shard replicas have moved away. Only a member that is down can
// lose it earlier (see nextListing).

// groupAction is a kind of change to the placement group's membership.
type groupAction string

const (
	groupAdd     groupAction = "add"
	groupPromote groupAction = "promote"
	groupRemove  groupAction = "remove"
	// groupAddExtraVoter promotes a replica that the cluster state has not chosen as a voter.
	groupAddExtraVoter groupAction = "give an extra vote to"
	// groupHandOver transfers the ownership of the placement group to another member, because this
	// member is the owner and is being removed.
	groupHandOver groupAction = "hand over"
	groupForget   groupAction = "forget"
	// groupFinishPromotion and groupUnlist change only the member list that clients see.
	groupFinishPromotion groupAction = "finish promoting"
	groupUnlist          groupAction = "unlist"
	// groupRefuse reports that a member cannot join, because its replica ID belonged to a removed
	// replica. That can happen after a member was removed at level 0, which reused such IDs.
	groupRefuse groupAction = "take in"
)

type groupStep struct {
	action groupAction
	member *kvdpb.Member
}

// nextGroupStep returns the next change to the placement group's raft membership, or nil if none is
// possible now. The result "waiting" is true if more changes will follow once a member has caught
// up. ready(m) reports whether a member has caught up, and is called only for members that are due
// to become voters.
func nextGroupStep(v *clusterstate.View, self uint64, g multiraft.Membership, ready func(*kvdpb.Member) bool) (step *groupStep, waiting bool) {
	var refused *groupStep
	for _, m := range v.Members {
		_, votes := g.Voters[m.Replica]
		_, follows := g.NonVoting[m.Replica]
		_, spent := g.Removed[m.Replica]
		switch {
		case votes || follows:
		case spent:
			refused = &groupStep{groupRefuse, m}
		default:
			return &groupStep{groupAdd, m}, true
		}
	}
	for _, m := range v.Members {
		if _, follows := g.NonVoting[m.Replica]; !follows || !m.Votes {
			continue
		}
		waiting = true
		if ready(m) {
			return &groupStep{groupPromote, m}, true
		}
	}
	for _, m := range v.Departing {
		if clusterstate.ReplicasOn(v.Map.All(), m.Id) > 0 {
			continue // wait until the member's last shard replica is dropped, which triggers another step
		}
		if v.TenantMembersOn(m.Id) > 0 {
			waiting = true // the member needs the tenant records until all tenants have left it
			continue
		}
		_, votes := g.Voters[m.Replica]
		_, follows := g.NonVoting[m.Replica]
		switch {
		case !votes && !follows:
			return &groupStep{groupForget, m}, true
		case m.Id == self:
			return &groupStep{groupHandOver, m}, true
		}
		return &groupStep{groupRemove, m}, true
	}
	if refused != nil {
		return refused, true
	}
	return nil, waiting
}

// groupKeeper keeps the placement group's raft membership in line with the member list in the
// cluster state.
type groupKeeper struct {
	*local
	updates  *updater
	claimant *claimant
	follow   wake
	// dispensable records since when the cluster could do without each member that is being
	// removed.
	dispensable absences
	// snapshot is [Node.Snapshot].
	snapshot func(*clusterstate.View) scheduler.Snapshot
}

// run reconciles the group's raft membership with the cluster state while this member is the
// sequencer.
func (k *groupKeeper) run() {
	p := newRetryTimer(sequencer.Later, time.Second)
	defer p.stop()
	var done *clusterstate.Map
	var again <-chan time.Time
	for {
		select {
		case <-k.ctx.Done():
			return
		case <-k.follow:
		case <-again:
		}
		again = nil
		v := k.View()
		if !k.Serving() || v.Map == done && len(k.votersToAdd(v, k.raftVoters(), k.alive)) == 0 {
			continue
		}
		acted, waiting, err := k.stepGroup(v)
		switch {
		case err != nil:
			k.log.Info("placement: the group's membership has not converged yet", zap.Error(err))
			again = p.after()
		case acted:
			p.reset()
			k.follow.signal()
		case waiting:
			again = p.after()
		default:
			done = v.Map
			p.reset()
		}
	}
}

// stepGroup makes at most one change to the placement group's raft membership. acted reports
// whether it made a change, and waiting reports whether more changes may be needed.
func (k *groupKeeper) stepGroup(v *clusterstate.View) (acted, waiting bool, err error) {
	ctx, cancel := context.WithTimeout(k.ctx, 5*k.cfg.Election)
	defer cancel()
	g, err := k.cfg.Raft.Group(ctx)
	if err != nil {
		return false, true, fmt.Errorf("read the group's membership: %w", err)
	}
	step, listLater := k.nextListing(v, g)
	if step == nil {
		step, waiting = nextGroupStep(v, k.cfg.Member, g, func(m *kvdpb.Member) bool { return k.ready(ctx, m) })
	}
	if step == nil || step.action == groupRefuse {
		step = cmp.Or(k.nextExtraVoter(ctx, v, g), step)
	}
	if step == nil {
		return false, waiting || listLater, nil
	}
	m := step.member
	switch step.action {
	case groupAdd:
		err = k.cfg.Raft.AddNonVoting(ctx, m.Replica, m.Id, g.ConfigChangeID)
	case groupPromote:
		err = k.cfg.Raft.AddVoter(ctx, m.Replica, m.Id, g.ConfigChangeID)
	case groupAddExtraVoter:
		if err = k.cfg.Raft.AddVoter(ctx, m.Replica, m.Id, g.ConfigChangeID); err == nil {
			k.cfg.Events.Record(extraVoterEvent(k.cfg.Events.Name(m.Id)))
		}
	case groupRemove:
		err = k.removeReplica(ctx, m, g.ConfigChangeID)
	case groupHandOver:
		err = k.handOverToAny(ctx, v, g)
	case groupForget:
		_, _, err = k.updates.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ForgetMember{ForgetMember: &kvdpb.ForgetMember{Id: m.Id}}})
	case groupFinishPromotion:
		_, _, err = k.updates.update(ctx, clusterstate.Command(&kvdpb.FinishPromotion{Id: m.Id}))
	case groupUnlist:
		_, _, err = k.updates.update(ctx, clusterstate.Command(&kvdpb.UnlistMember{Id: m.Id}))
	case groupRefuse:
		err = fmt.Errorf("its replica ID %d belonged to a member that was removed: remove this member too, then add it again",
			m.Replica)
	}
	if err != nil {
		return false, true, fmt.Errorf("%s member %016x: %w", step.action, m.Id, err)
	}
	k.log.Info("placement: changed the group's membership", zap.String("change", string(step.action)),
		zap.String("member", fmt.Sprintf("%016x", m.Id)), zap.Uint64("replica", m.Replica))
	return true, true, nil
}

// handOverToAny transfers the ownership of the placement group to the first other voter that has
// caught up.
func (k *groupKeeper) handOverToAny(ctx context.Context, v *clusterstate.View, g multiraft.Membership) error {
	for _, m := range v.Members {
		if _, votes := g.Voters[m.Replica]; votes && m.Id != k.cfg.Member && k.ready(ctx, m) {
			return k.claimant.handOver(ctx, m.Id)
		}
	}
	return fmt.Errorf("no other voter responds")
}
