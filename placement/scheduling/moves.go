package scheduling

import (
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Replicas of healthy shards are moved for space (relief.go), and for two more reasons. A zone move
// lowers the number of pairs of a shard's replicas that share a zone. A balancing move narrows a
// difference of two or more between the replica counts of members, and never raises the number of
// such pairs. So moves never form a cycle.
//
// A member without a zone counts as its own zone. However, a zone move never targets such a member,
// because the member may just not have published its zone yet.

// mover picks a replica of the shard to move, and a destination among the members for which
// canReceive is true. to is nil if there is no useful move.
type mover func(d *kvdpb.Descriptor, canReceive func(*memberState) bool) (from *kvdpb.Replica, to *memberState)

// moveAll calls find for each fully replicated shard that has no operation in progress, and plans
// the replica move that find returns. It stops when the limit on concurrent changes is reached.
func (s *Plan) moveAll(find mover, reason string) {
	// Start at a different shard for each version of the shard map. Otherwise the same first shards
	// would be moved again and again.
	live := s.view.Map.Live()
	start := int(s.view.Map.Version() * 0x9e3779b97f4a7c15 >> 1 % uint64(max(len(live), 1)))
	for i := 0; i < len(live) && len(s.commands) < s.budget; i++ {
		d := live[(start+i)%len(live)]
		if !s.fullyReplicated(d) {
			continue
		}
		free := func(st *memberState) bool {
			return st.alive && st.incoming < maxIncoming && d.ReplicaOn(st.id) == nil && s.leavesHeadroom(d, st)
		}
		if from, to := find(d, free); to != nil && s.idle(d) {
			s.add(d, to, from, reason)
		}
	}
}

// fullyReplicated reports whether a shard has the target number of replicas, all on members that
// are alive and have not been removed.
func (s *Plan) fullyReplicated(d *kvdpb.Descriptor) bool {
	return len(d.Replicas) == s.target && s.target > 0 && !slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool {
		st := s.stateOf(r.Member)
		return !st.belongs || !st.alive || r.Learner
	})
}

// inZone counts the shard's replicas in a zone, not including except. It returns 0 for the empty
// zone name, because members without a zone do not share one.
func (s *Plan) inZone(d *kvdpb.Descriptor, zone string, except *kvdpb.Replica) (n int) {
	if zone == "" {
		return 0
	}
	for _, r := range d.Replicas {
		if r != except && !r.Learner && s.stateOf(r.Member).zone == zone {
			n++
		}
	}
	return n
}

// moveAcrossZones is a mover that moves a replica from the zone with the most replicas of the shard
// to a zone with fewer.
func (s *Plan) moveAcrossZones(d *kvdpb.Descriptor, canReceive func(*memberState) bool) (from *kvdpb.Replica, to *memberState) {
	if !slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool { return s.inZone(d, s.stateOf(r.Member).zone, r) > 0 }) {
		return nil, nil
	}
	from = s.surplus(d)
	fewest := s.inZone(d, s.stateOf(from.Member).zone, from)
	for _, st := range s.receivers {
		if fewest == 0 {
			break
		}
		if n := s.inZone(d, st.zone, from); n < fewest && st.zone != "" && canReceive(st) && d.ReplicaOn(st.id) == nil {
			fewest, to = n, st
		}
	}
	return from, to
}

// moveToBalance is a mover that moves a replica from the most loaded member to the least loaded
// one. The destination must hold at least two replicas fewer than the source, and the move must not
// put more of the shard's replicas into one zone.
func (s *Plan) moveToBalance(d *kvdpb.Descriptor, canReceive func(*memberState) bool) (from *kvdpb.Replica, to *memberState) {
	most := 0
	for _, r := range d.Replicas {
		giver := s.stateOf(r.Member)
		if giver.replicas <= most || chosenOwner(d, r) || s.Held.Has(d.Shard, r.Member) {
			continue
		}
		sameZone := s.inZone(d, giver.zone, r)
		for _, st := range s.receivers {
			if giver.replicas-st.replicas < 2 {
				break
			}
			if canReceive(st) && d.ReplicaOn(st.id) == nil && s.inZone(d, st.zone, r) <= sameZone && s.allows(d, giver, st) {
				from, to, most = r, st, giver.replicas
				break
			}
		}
	}
	return from, to
}

// balanceCounts plans balancing moves, first from members above the mean replica count to members
// below it. Other moves wait while such a member is being filled, because later moves would make up
// for most of them. That saves a tenth of the copies after members have joined.
func (s *Plan) balanceCounts() {
	total := 0
	for _, st := range s.receivers {
		total += st.replicas
	}
	mean := total / max(len(s.receivers), 1)
	s.moveAll(func(d *kvdpb.Descriptor, canReceive func(*memberState) bool) (*kvdpb.Replica, *memberState) {
		from, to := s.moveToBalance(d, func(st *memberState) bool { return st.replicas < mean && canReceive(st) })
		if to == nil || s.stateOf(from.Member).replicas <= mean {
			return nil, nil
		}
		return from, to
	}, countsReason)
	filling := func(st *memberState) bool { return st.alive && st.incoming > 0 && st.replicas < mean }
	if len(s.commands) == 0 && !slices.ContainsFunc(s.receivers, filling) {
		s.moveAll(s.moveToBalance, countsReason)
	}
}

// Even reports whether the replicas are balanced. Without zones, that means that the members'
// replica counts differ by at most one. With zones, it means that no move would improve the spread
// over zones or the counts.
func (s *Plan) Even() bool {
	same := s.sameCounts()
	if !s.zoned {
		return same
	}
	alive := func(st *memberState) bool { return st.alive }
	finds := func(find mover, d *kvdpb.Descriptor) bool {
		_, to := find(d, alive)
		return to != nil
	}
	return !slices.ContainsFunc(s.view.Map.Live(), func(d *kvdpb.Descriptor) bool {
		return s.fullyReplicated(d) && (finds(s.moveAcrossZones, d) || !same && finds(s.moveToBalance, d))
	})
}

// sameCounts reports whether the replica counts of the live members differ by at most one.
func (s *Plan) sameCounts() bool {
	most := 0
	for _, st := range s.members {
		if st.belongs && st.alive && !st.learner {
			most = max(most, st.replicas)
		}
	}
	for _, st := range s.receivers {
		if st.alive {
			return most-st.replicas < 2
		}
	}
	return true
}
