package scheduler

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Replicas of healthy shards are moved for space, and for two more reasons. A zone move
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
func (s *ShardPlan) moveAll(find mover, reason string) {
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
func (s *ShardPlan) fullyReplicated(d *kvdpb.Descriptor) bool {
	return len(d.Replicas) == s.target && s.target > 0 && !slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool {
		st := s.stateOf(r.Member)
		return !st.belongs || !st.alive || r.Learner
	})
}

// inZone counts the shard's replicas in a zone, not including except. It returns 0 for the empty
// zone name, because members without a zone do not share one.
func (s *ShardPlan) inZone(d *kvdpb.Descriptor, zone string, except *kvdpb.Replica) (n int) {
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

// spreadZones is the rule that moves apart the replicas of a shard that share a zone.
func (s *ShardPlan) spreadZones() {
	if len(s.commands) == 0 && !s.repairing && s.zoned && s.repairs() {
		s.moveAll(s.moveAcrossZones, zonesReason)
	}
}

// moveAcrossZones is a mover that moves a replica from the zone with the most replicas of the shard
// to a zone with fewer.
func (s *ShardPlan) moveAcrossZones(d *kvdpb.Descriptor, canReceive func(*memberState) bool) (from *kvdpb.Replica, to *memberState) {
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
func (s *ShardPlan) moveToBalance(d *kvdpb.Descriptor, canReceive func(*memberState) bool) (from *kvdpb.Replica, to *memberState) {
	most := 0
	for _, r := range d.Replicas {
		giver := s.stateOf(r.Member)
		if giver.replicas <= most || chosenOwner(d, r) || s.held.Has(d.Shard, r.Member) {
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

// evenCounts is the rule that gives the members equal numbers of replicas. It first moves replicas
// from members above the mean count to members below it. Other moves wait while such a member is
// being filled, because later moves would make up for most of them. That saves a tenth of the
// copies after members have joined.
func (s *ShardPlan) evenCounts() {
	if len(s.commands) > 0 || s.repairing || s.sameCounts() || !s.balances() {
		return
	}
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

// even reports whether the replicas are balanced. Without zones, that means that the members'
// replica counts differ by at most one. With zones, it means that no move would improve the spread
// over zones or the counts.
func (s *ShardPlan) even() bool {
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
func (s *ShardPlan) sameCounts() bool {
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

// relieve is the rule that moves replicas off the members that are short of space, always from the
// fullest member that can be helped. Package replication explains why these moves come to an end.
func (s *ShardPlan) relieve() {
	if len(s.commands) > 0 || !s.balances() || len(s.receivers) <= s.target || s.budget <= 0 || !s.measure() {
		return
	}
	s.finishMerges()
	givers := slices.DeleteFunc(slices.Clone(s.receivers), func(st *memberState) bool { return s.capacity.Pressure(st.id) == 0 })
	if len(givers) == 0 {
		return
	}
	// Restore the spread over zones first, without the usual delay. Otherwise these moves would
	// fill a zone that has returned with replicas that do not improve the spread.
	s.spreadZones()
	if len(s.commands) > 0 {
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
func (s *ShardPlan) movableBySize() map[uint64][]*kvdpb.Descriptor {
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
func (s *ShardPlan) pickRelief(giver *memberState, shards []*kvdpb.Descriptor, limit int) (_ *kvdpb.Descriptor, to *memberState) {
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

// CanMove reports whether a replica may move between two members because of load. Repairs, zones
// and disk space come first.
func (s *ShardPlan) CanMove(shard, from, to uint64) bool {
	d := s.view.Map.ByID(shard)
	if d == nil || s.repairing || !s.balances() {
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

// Reserve adds a move to the plan, unless CanMove or the limits on concurrent copies forbid it.
func (s *ShardPlan) Reserve(shard, from, to uint64) bool {
	if len(s.commands) >= s.budget || s.stateOf(to).incoming >= maxIncoming || !s.CanMove(shard, from, to) {
		return false
	}
	d := s.view.Map.ByID(shard)
	s.add(d, s.stateOf(to), d.ReplicaOn(from), "the members have uneven loads")
	return true
}

// reserved returns the command that starts a shard's reserved move, or nil. The placement group
// rejects the command if the shard's replicas have changed since.
func (s *ShardPlan) reserved(shard uint64) *kvdpb.PlacementCommand {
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
