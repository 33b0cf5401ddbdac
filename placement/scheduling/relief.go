package scheduling

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// relieve moves replicas off the members that are short of space, always from the fullest member
// that can be helped. Package capacity explains why these moves come to an end.
func (s *Plan) relieve() {
	if len(s.receivers) <= s.target || s.budget <= 0 || !s.measure() {
		return
	}
	s.finishMerges()
	givers := slices.DeleteFunc(slices.Clone(s.receivers), func(st *memberState) bool { return s.capacity.Pressure(st.id) == 0 })
	if len(givers) == 0 {
		return
	}
	// Restore the spread over zones first, without the usual delay. Otherwise these moves would
	// fill a zone that has returned with replicas that do not improve the spread.
	if s.SpreadZones(); len(s.commands) > 0 {
		return
	}
	movable := s.movableBySize()
	for len(givers) > 0 && len(s.commands) < s.budget {
		slices.SortStableFunc(givers, func(a, b *memberState) int {
			return cmp.Compare(s.capacity.Pressure(b.id), s.capacity.Pressure(a.id))
		})
		d, to := s.pickRelief(givers[0], movable[givers[0].id], maxIncoming)
		if to == nil {
			givers = givers[1:]
			continue
		}
		s.add(d, to, d.ReplicaOn(givers[0].id), spaceReason)
		for _, r := range d.Replicas {
			movable[r.Member] = slices.DeleteFunc(movable[r.Member], func(other *kvdpb.Descriptor) bool { return other == d })
		}
	}
}

// movableBySize lists the shards whose replica may leave each member. The largest come first, so
// that few shards are separated from the sequencer. A replica stays on the member that an operator
// has chosen as its owner.
func (s *Plan) movableBySize() map[uint64][]*kvdpb.Descriptor {
	shards := slices.Clone(s.view.Map.Live())
	slices.SortStableFunc(shards, func(a, b *kvdpb.Descriptor) int { return cmp.Compare(s.space.Shards[b.Shard], s.space.Shards[a.Shard]) })
	movable := map[uint64][]*kvdpb.Descriptor{}
	for _, d := range shards {
		if _, known := s.space.Shards[d.Shard]; !known || !s.fullyReplicated(d) || !s.idle(d) {
			continue
		}
		for _, r := range d.Replicas {
			if !chosenOwner(d, r) {
				movable[r.Member] = append(movable[r.Member], d)
			}
		}
	}
	return movable
}

// pickRelief returns the first of the shards whose move would relieve the giver, and its emptiest
// receiver with fewer than limit incoming replicas. to is nil if there is no such move.
func (s *Plan) pickRelief(giver *memberState, shards []*kvdpb.Descriptor, limit int) (_ *kvdpb.Descriptor, to *memberState) {
	receivers := slices.DeleteFunc(slices.Clone(s.receivers), func(st *memberState) bool {
		return !st.alive || st.incoming >= limit || !s.capacity.MayRelieve(giver.id, st.id)
	})
	for _, d := range shards {
		from, item := d.ReplicaOn(giver.id), s.capacity.Shard(d.Shard)
		sameZone := s.inZone(d, giver.zone, from)
		for _, st := range receivers {
			if d.ReplicaOn(st.id) == nil && s.inZone(d, st.zone, from) <= sameZone && s.capacity.Relieves(giver.id, st.id, item) &&
				!s.failed(d, st) && (to == nil || s.rank(d, st) < s.rank(d, to)) {
				to = st
			}
		}
		if to != nil {
			return d, to
		}
	}
	return nil, nil
}
