package scheduling

import (
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// CanMove reports whether a replica may move between two members because of load. Repairs, zones
// and disk space come first. It implements balance.Moves.
func (s *Plan) CanMove(shard, from, to uint64) bool {
	d := s.view.Map.ByID(shard)
	if d == nil || s.repairing || !clusterstate.OrDefault(s.view.Settings.BalanceReplicas, true) {
		return false
	}
	replica, receiver := d.ReplicaOn(from), s.stateOf(to)
	if replica == nil || d.ReplicaOn(to) != nil || !receiver.belongs || !receiver.alive || receiver.learner {
		return false
	}
	return s.fullyReplicated(d) && s.idle(d) &&
		s.inZone(d, receiver.zone, replica) <= s.inZone(d, s.stateOf(from).zone, replica) &&
		s.leavesHeadroom(d, receiver) && (!s.measure() || s.capacity.Tolerates(from, to, s.capacity.Shard(shard)))
}

// Reserve adds a move to the plan, unless CanMove or the limits on concurrent copies forbid it. It
// implements balance.Moves.
func (s *Plan) Reserve(shard, from, to uint64) bool {
	if len(s.commands) >= s.budget || s.stateOf(to).incoming >= maxIncoming || !s.CanMove(shard, from, to) {
		return false
	}
	d := s.view.Map.ByID(shard)
	s.add(d, s.stateOf(to), d.ReplicaOn(from), "the members have uneven loads")
	return true
}

// Reserved returns the command that starts a shard's reserved move, or nil. The placement group
// rejects the command if the shard's replicas have changed since.
func (s *Plan) Reserved(shard uint64) *kvdpb.PlacementCommand {
	for _, c := range s.commands {
		if c.GetAddReplica().GetShard() == shard {
			return c
		}
	}
	return nil
}

// chosenOwner reports whether an operator has made a replica's member the preferred owner.
func chosenOwner(d *kvdpb.Descriptor, r *kvdpb.Replica) bool {
	return r.Member == d.PreferredOwner && !d.PreferredAutomatically
}
