package scheduling

import (
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Replicas of healthy shards are moved for two reasons: so that fewer pairs of a shard's replicas
// share a zone, and to equalize the replica counts of members. The first kind of move lowers the
// number of such pairs. The second does not raise it, and narrows a difference of two or more. So
// moves never form a cycle.
//
// A member without a zone counts as its own zone. No replica moves there to improve zones, because
// the member may just not have published its zone yet.

// mover finds a move of one of a shard's replicas to a member that may take it; to is nil for none.
type mover func(d *kvdpb.Descriptor, may func(*holder) bool) (from *kvdpb.Replica, to *holder)

// moveAll begins the moves that find finds.
func (s *Plan) moveAll(find mover) {
	// Start at a different shard for each version, or the first shards would be moved repeatedly.
	live := s.view.Map.Live()
	start := int(s.view.Map.Version() * 0x9e3779b97f4a7c15 >> 1 % uint64(max(len(live), 1)))
	free := func(st *holder) bool { return st.alive && st.incoming < maxIncoming }
	for i := 0; i < len(live) && len(s.commands) < s.budget; i++ {
		d := live[(start+i)%len(live)]
		if !s.whole(d) {
			continue
		}
		if from, to := find(d, free); to != nil && clusterstate.Doing(s.view.Map, d) == "" {
			s.add(d, to, from)
		}
	}
}

// whole reports whether a shard has the replicas that it should, all on members that run and stay.
func (s *Plan) whole(d *kvdpb.Descriptor) bool {
	return len(d.Replicas) == s.target && s.target > 0 && !slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool {
		st := s.of(r.Member)
		return !st.belongs || !st.alive
	})
}

// inZone counts the replicas of a shard in a zone, but for one; none are in the empty zone.
func (s *Plan) inZone(d *kvdpb.Descriptor, zone string, but *kvdpb.Replica) (n int) {
	if zone == "" {
		return 0
	}
	for _, r := range d.Replicas {
		if r != but && s.of(r.Member).zone == zone {
			n++
		}
	}
	return n
}

// apart is the mover that takes a replica from the zone with the most to one with fewer.
func (s *Plan) apart(d *kvdpb.Descriptor, may func(*holder) bool) (from *kvdpb.Replica, to *holder) {
	from = s.surplus(d)
	fewest := s.inZone(d, s.of(from.Member).zone, from)
	for _, st := range s.takers {
		if fewest == 0 {
			break
		}
		if n := s.inZone(d, st.zone, from); n < fewest && st.zone != "" && may(st) && d.ReplicaOn(st.id) == nil {
			fewest, to = n, st
		}
	}
	return from, to
}

// evener is the mover that takes a replica from the member with the most to the one with the
// fewest, where that has two less and its zone is no worse.
func (s *Plan) evener(d *kvdpb.Descriptor, may func(*holder) bool) (from *kvdpb.Replica, to *holder) {
	most := 0
	for _, r := range d.Replicas {
		giver := s.of(r.Member)
		if giver.replicas <= most {
			continue
		}
		beside := s.inZone(d, giver.zone, r)
		for _, st := range s.takers {
			if giver.replicas-st.replicas < 2 {
				break
			}
			if may(st) && d.ReplicaOn(st.id) == nil && s.inZone(d, st.zone, r) <= beside {
				from, to, most = r, st, giver.replicas
				break
			}
		}
	}
	return from, to
}

// Even reports whether there is nothing to even out: no two members differ by two or, where there
// are zones, no move would make anything better.
func (s *Plan) Even() bool {
	same := s.sameCounts()
	if !s.zoned {
		return same
	}
	alive := func(st *holder) bool { return st.alive }
	finds := func(find mover, d *kvdpb.Descriptor) bool {
		_, to := find(d, alive)
		return to != nil
	}
	return !slices.ContainsFunc(s.view.Map.Live(), func(d *kvdpb.Descriptor) bool {
		return s.whole(d) && (finds(s.apart, d) || !same && finds(s.evener, d))
	})
}

// sameCounts reports whether no two members differ by two.
func (s *Plan) sameCounts() bool {
	most := 0
	for _, st := range s.members {
		if st.belongs && st.alive {
			most = max(most, st.replicas)
		}
	}
	for _, st := range s.takers {
		if st.alive {
			return most-st.replicas < 2
		}
	}
	return true
}
