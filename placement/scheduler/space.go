package scheduler

import (
	"cmp"
	"slices"
	"sync"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// measure loads the members' disk space, and subtracts the copies that have yet to arrive. It
// returns false if the plan has no way to measure.
func (s *ShardPlan) measure() bool {
	if s.Space == nil || s.space != nil {
		return s.space != nil
	}
	s.space = s.Space()
	s.capacity = s.view.Capacity(s.space)
	return true
}

// fits reports whether a repair may copy a shard to a member.
func (s *ShardPlan) fits(d *kvdpb.Descriptor, st *memberState) bool {
	if !s.measure() {
		return true
	}
	if s.onlyHandsOver(d) {
		return s.capacity.MayTakeOver(st.id, s.capacity.Shard(d.Shard))
	}
	if s.inOutage(d) {
		return s.capacity.MayFitInOutage(st.id, s.capacity.Shard(d.Shard))
	}
	return s.capacity.MayFit(st.id, s.capacity.Shard(d.Shard))
}

// inOutage reports whether a shard has a voter on a member that is gone, but was not removed.
func (s *ShardPlan) inOutage(d *kvdpb.Descriptor) bool {
	return replication.Voters(d, func(id uint64) bool { return s.stateOf(id).gone && s.stateOf(id).belongs }) > 0
}

// onlyHandsOver reports whether a shard has enough running voters, and needs a copy only because
// one of their members is being removed. While that removal waits for space, a member that is down
// counts until it is gone, so that a restart does not fill the other members' disks.
func (s *ShardPlan) onlyHandsOver(d *kvdpb.Descriptor) bool {
	waits := slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool { return s.view.AwaitsSpace(r.Member) })
	counts := func(id uint64) bool { return s.stateOf(id).alive || waits && !s.stateOf(id).gone }
	return slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool { return !s.stateOf(r.Member).belongs }) &&
		replication.Voters(d, counts) >= s.target
}

// failed reports whether a copy of the shard was stuck on the member recently, or whether stuck
// copies keep the member from receiving another.
func (s *ShardPlan) failed(d *kvdpb.Descriptor, st *memberState) bool {
	if !s.measure() {
		return false
	}
	stuck := 0
	for c, is := range s.space.Stuck {
		if is && c.Member == st.id {
			stuck++
		}
	}
	return stuck >= maxIncoming || s.space.Failed[replication.Copy{Shard: d.Shard, Member: st.id}]
}

// rank orders the members by how full they would be with a replica of a shard.
func (s *ShardPlan) rank(d *kvdpb.Descriptor, st *memberState) int {
	if !s.measure() {
		return 0
	}
	return s.capacity.Rank(st.id, s.capacity.Shard(d.Shard))
}

// pressure returns the fullness of a member that is short of space, and otherwise 0.
func (s *ShardPlan) pressure(st *memberState) float64 {
	if !s.measure() {
		return 0
	}
	return s.capacity.Pressure(st.id)
}

// allows reports whether space permits a move that only evens out replica counts.
func (s *ShardPlan) allows(d *kvdpb.Descriptor, from, to *memberState) bool {
	return !s.measure() || s.capacity.Allows(from.id, to.id, s.capacity.Shard(d.Shard))
}

// exceedsQuota reports whether a copy would leave no space for writes in the receiver's quota.
func (s *ShardPlan) exceedsQuota(d *kvdpb.Descriptor, st *memberState) bool {
	return s.measure() && !s.capacity.FitsQuota(st.id, s.capacity.Shard(d.Shard))
}

// promising reports whether a member is known to have the space for a shard, and no copy of the
// shard has failed there.
func (s *ShardPlan) promising(d *kvdpb.Descriptor, st *memberState) bool {
	return !s.measure() || s.capacity.Measured(st.id) && s.fits(d, st) && !s.failed(d, st)
}

// fitsElsewhere reports whether a running member without a replica of the shard is promising.
func (s *ShardPlan) fitsElsewhere(d *kvdpb.Descriptor) bool {
	return slices.ContainsFunc(s.receivers, func(st *memberState) bool { return st.alive && d.ReplicaOn(st.id) == nil && s.promising(d, st) })
}

// leavesHeadroom is a stricter version of fits, for copies that are not repairs. A move that
// restores the spread over zones needs no more space than a repair.
func (s *ShardPlan) leavesHeadroom(d *kvdpb.Descriptor, st *memberState) bool {
	if !s.measure() {
		return true
	}
	_, known := s.space.Shards[d.Shard]
	return known && s.promising(d, st) && (s.spreads(d, st) || s.capacity.After(st.id, s.capacity.Shard(d.Shard)).HasHeadroom())
}

// spreads reports whether a move to the member can spread the shard's replicas over more zones.
func (s *ShardPlan) spreads(d *kvdpb.Descriptor, st *memberState) bool {
	return st.zone != "" && slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool {
		return s.inZone(d, s.stateOf(r.Member).zone, r) > s.inZone(d, st.zone, r)
	})
}

// cancelStuck is the rule that cancels the copies that wait for disk space or make no progress, so
// that they are planned again. A repair for which there is no better place continues, but no longer
// counts toward the limit on concurrent changes.
func (s *ShardPlan) cancelStuck() {
	for _, d := range s.view.Map.Live() {
		r := d.Changing()
		if !r.GetJoining() || !s.measure() || !s.stuck(d, r) {
			continue
		}
		sound := replication.Voters(d, func(id uint64) bool { return id != r.Member && s.stateOf(id).belongs && !s.stateOf(id).gone })
		needed := sound < s.target || r.Learner && s.planned > s.target
		if !needed || !r.Learner && s.fitsElsewhere(d) {
			s.remove(d, r, "the copy does not fit on the member's disk, or makes no progress")
		} else {
			s.budget++
		}
	}
}

// stuck reports whether a joining replica's copy has stopped. A member below its reserve pauses
// its replicas, and then reports no copy. A learner's replica has nowhere else to go.
func (s *ShardPlan) stuck(d *kvdpb.Descriptor, r *kvdpb.Replica) bool {
	return s.space.Stopped(replication.Copy{Shard: d.Shard, Member: r.Member}) || !r.Learner && s.space.Disks[r.Member].Free < 0
}

// markRemovals records which removals wait for space (see View.AwaitsSpace). A member that is down
// reports no space, so a mark stays as it is during an outage. It ends once the removed member is
// gone.
func (s *ShardPlan) markRemovals() {
	waiting := sync.OnceValue(s.Waiting)
	for _, m := range s.view.Departing {
		awaits := m.AwaitsSpace
		switch st := s.stateOf(m.Id); {
		case st.gone || m.Unlisted || !s.repairs():
			awaits = false
		case st.alive && s.measure():
			complete := !slices.ContainsFunc(s.receivers, func(o *memberState) bool { return !o.alive || !s.capacity.Measured(o.id) })
			awaits = awaits && !complete || complete && s.capacity.Shortfall(m.Id) > 0 || slices.ContainsFunc(waiting(), func(w WaitingCopy) bool {
				return !w.ForZones && s.view.Map.ByID(w.Shard).VoterOn(m.Id) != nil
			})
		}
		if awaits != m.AwaitsSpace {
			s.queue(clusterstate.Command(&kvdpb.AwaitSpace{Id: m.Id, Awaits: awaits}), "")
		}
	}
}

// riseBlocked reports whether a shard cannot get its fourth replica for lack of space, although all
// members are running. That happens if a higher replica count was set, and then reset.
func (s *ShardPlan) riseBlocked() bool {
	small := func(d *kvdpb.Descriptor) bool { return len(votingReplicas(d)) == clusterstate.DefaultReplicas }
	return len(s.view.Departing) == 0 && slices.ContainsFunc(s.view.Map.Live(), small) &&
		!slices.ContainsFunc(s.receivers, func(st *memberState) bool { return !st.alive }) &&
		slices.ContainsFunc(s.Waiting(), func(w WaitingCopy) bool { return !w.ForZones && small(s.view.Map.ByID(w.Shard)) })
}

// limitRise keeps the default replica count at three unless all additional replicas fit. Once the
// first of them has been added, the rise is reconsidered only if it is blocked.
func (s *ShardPlan) limitRise() {
	const small = clusterstate.DefaultReplicas
	unlimited := *s.view
	unlimited.ReplicasLimited = false
	limited, goal := false, unlimited.PlannedReplicas()
	if s.view.Settings.Replicas == nil && goal > small &&
		(s.view.ReplicasLimited || !replication.Exceeds(s.view.Map.Live(), small) || s.riseBlocked()) && s.measure() {
		members := slices.Concat(s.receivers, s.learners)
		silent := slices.ContainsFunc(members, func(st *memberState) bool { return st.alive && !s.capacity.Measured(st.id) })
		if limited = silent || !s.riseFits(members, goal); limited {
			s.target, s.planned = min(s.target, small), small
		}
		if silent || s.view.ReplicasLimited && slices.ContainsFunc(members, func(st *memberState) bool { return !st.alive }) {
			return // decide when these members respond
		}
	}
	if limited != s.view.ReplicasLimited {
		s.commands = append(s.commands, clusterstate.Command(&kvdpb.LimitReplicas{Limited: limited}))
	}
}

// riseFits reports whether every shard and tenant can get that many replicas on the given members,
// and leave them headroom. Members that are down receive nothing.
func (s *ShardPlan) riseFits(members []*memberState, replicas int) bool {
	disks := s.view.Capacity(s.space)
	place := func(item replication.Item, holds func(member uint64) bool) bool {
		others := slices.DeleteFunc(slices.Clone(members), func(st *memberState) bool { return holds(st.id) })
		missing := max(replicas-(len(members)-len(others)), 0)
		others = slices.DeleteFunc(others, func(st *memberState) bool { return !st.alive })
		slices.SortStableFunc(others, func(a, b *memberState) int {
			return cmp.Compare(disks.After(b.id, item).Left(), disks.After(a.id, item).Left())
		})
		for _, st := range others[:min(missing, len(others))] {
			if !disks.After(st.id, item).HasHeadroom() {
				return false
			}
			disks.Add(st.id, item)
		}
		return true
	}
	for _, d := range s.view.Map.Live() {
		if !place(disks.Shard(d.Shard), func(member uint64) bool { return d.ReplicaOn(member) != nil }) {
			return false
		}
	}
	return !slices.ContainsFunc(s.view.Tenants(), func(t *kvdpb.Tenant) bool {
		return !place(disks.Tenant(t.Number), func(host uint64) bool {
			_, tenantMember := clusterstate.TenantMemberOn(t, host)
			return tenantMember != nil
		})
	})
}
