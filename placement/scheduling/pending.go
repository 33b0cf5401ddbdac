package scheduling

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Need is a change of replicas that has not started.
type Need struct {
	// Shard is 0 if the need concerns no particular shard.
	Shard uint64
	// What and Reason describe the change. Obstacle says why it cannot start. It is empty if the
	// plan starts the change.
	What, Reason, Obstacle string
	// Repair is false for a move that only improves the balance.
	Repair bool
}

const (
	busyObstacle      = "the running copies have reached the limit of max-changes, or of four per receiver"
	repairOffObstacle = "the setting repair is off"
)

// Needs lists the changes that the cluster needs, for operators. Call it after Decide(true).
func (s *Plan) Needs() (needs []Need) {
	starts := map[uint64]bool{}
	for _, c := range s.commands {
		starts[cmp.Or(c.GetAddReplica().GetShard(), c.GetRemoveReplica().GetShard())] = true
	}
	alive := func(st *memberState) bool { return st.alive }
	crowded := false
	for _, d := range s.view.Map.Live() {
		var need Need
		if clusterstate.Doing(s.view.Map, d) != "" {
			continue
		} else if p, ok := s.examine(d); ok {
			need = s.repairNeed(&p)
		} else if !s.zoned || !s.fullyReplicated(d) {
			continue
		} else if _, to := s.moveAcrossZones(d, alive); to != nil {
			crowded, need = true, Need{What: "spread replicas over zones", Reason: zonesReason, Obstacle: s.zonesObstacle(d)}
		} else {
			continue
		}
		if need.Shard = d.Shard; starts[d.Shard] {
			need.Obstacle = ""
		}
		needs = append(needs, need)
	}
	movesForCounts := slices.ContainsFunc(s.commands, func(c *kvdpb.PlacementCommand) bool { return s.reasons[c] == countsReason })
	if movesForCounts {
		needs = append(needs, Need{What: "even out replica counts", Reason: countsReason})
	} else if !crowded && !s.Even() {
		needs = append(needs, Need{What: "even out replica counts", Reason: countsReason, Obstacle: s.countsObstacle()})
	}
	return needs
}

func (s *Plan) repairNeed(p *repairCandidate) Need {
	need, copies := Need{What: "add a replica", Reason: s.countReason(p), Repair: true}, true
	switch {
	case p.departing != nil:
		need.What, need.Reason, copies = "replace a replica", "its member is being removed", p.staying < s.target
	case p.promoted != nil || p.needless != nil:
		need.What, need.Reason, copies = "promote or remove a non-voting replica", "its member has changed", false
	case p.staying > s.target:
		need.What, copies = "remove a replica", false
	case p.gone != nil:
		need.What, need.Reason = "replace a replica", "its member has been down for at least "+clusterstate.RepairAfter(s.view.Settings).String()
	case p.staying == s.target:
		need.Reason, copies = "a learner needs it before its promotion", false
	}
	out := cmp.Or(p.departing, p.gone)
	switch {
	case !s.repairs():
		need.Obstacle = repairOffObstacle
	case out != nil && !s.stateOf(out.Member).alive && !s.survives(p.Descriptor, out):
		need.Obstacle = "the shard has lost quorum"
	case copies && !s.hasReceiver(p.Descriptor):
		need.Obstacle = "every live member already has a replica of the shard"
	case copies && !s.fitsElsewhere(p.Descriptor):
		need.Obstacle = "no member has the space for it"
	default:
		need.Obstacle = busyObstacle
	}
	return need
}

func (s *Plan) zonesObstacle(d *kvdpb.Descriptor) string {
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

func (s *Plan) countsObstacle() string {
	switch {
	case !s.balances():
		return "the setting balance-replicas is off"
	case s.repairing || len(s.commands) > 0:
		return "more urgent operations come first"
	case slices.ContainsFunc(s.view.Map.Live(), func(d *kvdpb.Descriptor) bool { return !s.idle(d) }):
		return "the running operations come first"
	}
	return "no move is allowed: disk space, load, a preferred owner or a member that is down keeps the replicas in place"
}
