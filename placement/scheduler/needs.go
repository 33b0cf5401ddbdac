package scheduler

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ShardNeed is a change of replicas that has not started.
type ShardNeed struct {
	// Shard is 0 if the need concerns no particular shard.
	Shard uint64
	// What and Reason describe the change. Obstacle says why it cannot start. It is empty if the
	// plan starts the change.
	What, Reason, Obstacle string
	// Urgent is false for a move that only improves the spread over zones or the replica counts.
	Urgent bool
}

const (
	busyObstacle       = "the running copies have reached the limit of max-changes, or of four per receiver"
	balanceOffObstacle = "the setting balance-replicas is off"
	repairOffObstacle  = "the setting repair is off"
)

// Needs lists the changes that the cluster needs, for operators. Call it after all rules.
func (s *ShardPlan) Needs() (needs []ShardNeed) {
	starts := map[uint64]bool{}
	for _, c := range s.commands {
		starts[cmp.Or(c.GetAddReplica().GetShard(), c.GetRemoveReplica().GetShard())] = true
	}
	alive := func(st *memberState) bool { return st.alive }
	crowded := false
	for _, d := range s.view.Map.Live() {
		var need ShardNeed
		if clusterstate.Doing(s.view.Map, d) != "" {
			continue
		} else if p, ok := s.examine(d); ok {
			need = s.repairNeed(&p)
		} else if learner := s.learnerWithout(d); learner != nil {
			need = ShardNeed{What: "add a replica", Reason: learnerReason, Obstacle: s.learnerObstacle(d, learner), Urgent: true}
		} else if !s.zoned || !s.fullyReplicated(d) {
			continue
		} else if _, to := s.moveAcrossZones(d, alive); to != nil {
			crowded, need = true, ShardNeed{What: "spread replicas over zones", Reason: zonesReason, Obstacle: s.zonesObstacle(d)}
		} else {
			continue
		}
		need.Shard = d.Shard
		if starts[d.Shard] {
			need.Obstacle = ""
		}
		needs = append(needs, need)
	}
	needs = append(needs, s.reliefNeeds()...)
	if s.starts(countsReason) {
		needs = append(needs, ShardNeed{What: "even out replica counts", Reason: countsReason})
	} else if !crowded && !s.even() {
		needs = append(needs, ShardNeed{What: "even out replica counts", Reason: countsReason, Obstacle: s.countsObstacle()})
	}
	return needs
}

// starts reports whether the plan has a command with the given reason.
func (s *ShardPlan) starts(reason string) bool {
	return slices.ContainsFunc(s.commands, func(c *kvdpb.PlacementCommand) bool { return s.reasons[c] == reason })
}

// learnerWithout returns a learner that needs a replica of the shard before its promotion, or nil.
func (s *ShardPlan) learnerWithout(d *kvdpb.Descriptor) *memberState {
	for _, st := range s.learners {
		if s.planned > s.target && d.ReplicaOn(st.id) == nil {
			return st
		}
	}
	return nil
}

func (s *ShardPlan) learnerObstacle(d *kvdpb.Descriptor, learner *memberState) string {
	switch {
	case !s.repairs():
		return repairOffObstacle
	case !learner.alive:
		return s.view.Name(learner.id) + " is down"
	case s.exceedsQuota(d, learner):
		return s.view.Name(learner.id) + " lacks the space within its quota"
	}
	return busyObstacle
}

// reliefNeeds lists the members that are short of space, if a move would help them. Members that
// are about equally full need no move.
func (s *ShardPlan) reliefNeeds() (needs []ShardNeed) {
	if s.starts(spaceReason) {
		return []ShardNeed{{What: "move replicas to emptier members", Reason: spaceReason, Urgent: true}}
	}
	if len(s.receivers) <= s.target || !s.measure() || !s.capacity.Crowded() {
		return nil
	}
	obstacle, movable := busyObstacle, s.movableBySize()
	if !s.balances() {
		obstacle = balanceOffObstacle
	} else if len(s.commands) > 0 {
		obstacle = "more urgent operations come first"
	}
	for _, st := range s.receivers {
		if _, to := s.pickRelief(st, movable[st.id], math.MaxInt); to != nil {
			needs = append(needs, ShardNeed{What: "move replicas off " + s.view.Name(st.id), Reason: "the member is short of disk space",
				Obstacle: obstacle, Urgent: true})
		}
	}
	return needs
}

func (s *ShardPlan) repairNeed(p *repairCandidate) ShardNeed {
	need, copies := ShardNeed{What: "add a replica", Reason: s.countReason(p), Urgent: true}, true
	switch {
	case p.departing != nil:
		need.What, need.Reason = "replace a replica", s.view.Name(p.departing.Member)+" is being removed"
		copies = p.staying < s.target && s.hasReceiver(p.Descriptor)
	case p.promoted != nil || p.needless != nil:
		need.What, need.Reason, copies = "promote or remove a non-voting replica", "its member has changed", false
	case p.staying > s.target:
		need.What, copies = "remove a replica", false
	case p.gone != nil:
		need.What = "replace a replica"
		need.Reason = fmt.Sprintf("%s has been down for at least %v", s.view.Name(p.gone.Member), clusterstate.RepairAfter(s.view.Settings))
	case p.staying == s.target:
		need.Reason, copies = learnerReason, false
	}
	out := cmp.Or(p.departing, p.gone)
	wait, lacksSpace := s.waitsForSpace(p.Descriptor)
	mayReceive := func(st *memberState) bool { return st.alive && p.ReplicaOn(st.id) == nil && s.fits(p.Descriptor, st) }
	switch {
	case !s.repairs():
		need.Obstacle = repairOffObstacle
	case out != nil && !s.stateOf(out.Member).alive && !s.survives(p.Descriptor, out):
		need.Obstacle = "the shard has lost quorum"
	case copies && !s.hasReceiver(p.Descriptor):
		need.Obstacle = "every live member already has a replica of the shard"
	case copies && lacksSpace:
		need.Obstacle = wait.Reason
	case copies && !slices.ContainsFunc(s.receivers, mayReceive):
		need.Obstacle = "the members that could receive it have not reported their disk space"
	default:
		need.Obstacle = busyObstacle
	}
	return need
}

func (s *ShardPlan) zonesObstacle(d *kvdpb.Descriptor) string {
	_, to := s.moveAcrossZones(d, func(st *memberState) bool { return st.alive && s.leavesHeadroom(d, st) })
	switch {
	case !s.repairs():
		return repairOffObstacle
	case to == nil:
		return "no member in another zone has the space for it"
	case !s.idle(d):
		return "another operation holds the shard"
	case s.repairing:
		return "repairs come first"
	}
	return busyObstacle
}

func (s *ShardPlan) countsObstacle() string {
	switch {
	case !s.balances():
		return balanceOffObstacle
	case s.repairing || len(s.commands) > 0:
		return "more urgent operations come first"
	case slices.ContainsFunc(s.view.Map.Live(), func(d *kvdpb.Descriptor) bool { return !s.idle(d) }):
		return "the running operations come first"
	}
	return "no move is allowed: disk space, load, a preferred owner or a member that is down keeps the replicas in place"
}

// WaitingCopy describes a copy that a shard needs, and for which no member has the space.
type WaitingCopy struct {
	Shard  uint64
	Reason string
	// ForZones is set if the shard has all its replicas, but in too few zones.
	ForZones bool
}

// NeedsCopies reports whether any shard waits for a repair or for a move to another zone that a
// member could receive if it had the space. It does not call ShardPlan.Space.
func (s *ShardPlan) NeedsCopies() bool {
	return slices.ContainsFunc(s.view.Map.Live(), func(d *kvdpb.Descriptor) bool {
		candidates, _ := s.candidates(d)
		return len(candidates) > 0
	})
}

// Waiting lists the repairs and the moves to another zone that cannot start for lack of space.
func (s *ShardPlan) Waiting() (all []WaitingCopy) {
	for _, d := range s.view.Map.Live() {
		if wait, waits := s.waitsForSpace(d); waits {
			all = append(all, wait)
		}
	}
	return all
}

// waitsForSpace reports whether a shard needs a copy for which no member has the space. The status
// and the list of operations both use it, so that they agree.
func (s *ShardPlan) waitsForSpace(d *kvdpb.Descriptor) (WaitingCopy, bool) {
	candidates, forZones := s.candidates(d)
	if len(candidates) == 0 || !s.measure() || s.reserved(d.Shard) != nil || s.inOutage(d) && s.capacity.Shard(d.Shard).Unmeasured ||
		slices.ContainsFunc(candidates, func(st *memberState) bool { return !s.capacity.Measured(st.id) || s.fits(d, st) }) {
		return WaitingCopy{}, false
	}
	reason := "no member has the space for a new replica"
	if forZones {
		reason = "several replicas share a zone, and the other zones have no space"
	} else if s.onlyHandsOver(d) {
		reason = "the data of the member that is being removed does not fit on the other members"
	} else if slices.ContainsFunc(candidates, func(st *memberState) bool { return s.capacity.Fits(st.id, s.capacity.Shard(d.Shard)) }) {
		reason = "the remaining space is kept for writes until the members that are down return or are removed"
	}
	return WaitingCopy{d.Shard, reason, forZones}, true
}

// candidates returns the members that could receive the copy that a shard needs, whatever their
// space. It returns none if the shard needs no copy, or has an operation in progress.
func (s *ShardPlan) candidates(d *kvdpb.Descriptor) (members []*memberState, forZones bool) {
	if !s.repairs() || clusterstate.Doing(s.view.Map, d) != "" {
		return nil, false
	}
	p, _ := s.examine(d)
	repair := p.staying < s.target || p.staying == s.target && p.gone != nil
	if !repair && !(s.zoned && s.fullyReplicated(d)) {
		return nil, false
	}
	for _, st := range s.receivers {
		if st.alive && d.ReplicaOn(st.id) == nil && (repair || s.spreads(d, st)) {
			members = append(members, st)
		}
	}
	return members, !repair
}
