package clusterstate

import (
	"maps"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// forcedWindows determines how many revisions --force-new-cluster skips: four times the number of
// revisions that the lost sequencer had reserved but not used.
//
// The surviving member's log may lack the sequencer's last reservation, which can be up to four
// times that large. Revisions from that reservation must not be assigned again.
//
// This constant determines the effect of a log entry, so it must never change (see bounds.go).
const forcedWindows = 4

// forceNewCluster removes all members except the surviving member. That member's replicas become
// the only replicas of their shards. Only the logs of older releases contain this command.
func (s *State) forceNewCluster(c *kvdpb.ForceNewCluster) *kvdpb.PlacementResult {
	me := s.Members[c.GetMember()]
	if leaving := s.Elastic.departing[c.GetMember()]; leaving != nil && !leaving.Unlisted && s.Level >= version.Level7 {
		me = leaving // it may have the only copy
	}
	switch {
	case me == nil:
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "member %016x does not exist", c.GetMember())
	case c.GetRevision() < 0 || c.GetRevision() > math.MaxInt64/4 || s.WindowEnd > math.MaxInt64/4:
		return Reject(kvdpb.PlacementResult_INVALID, "revision %d, window end %d", c.GetRevision(), s.WindowEnd)
	case c.GetCompactRevision() < 0 || c.GetCompactRevision() > max(c.GetRevision(), s.compactRevision):
		return Reject(kvdpb.PlacementResult_INVALID, "compaction revision %d of revision %d", c.GetCompactRevision(), c.GetRevision())
	}
	if c.GetAlreadyAlone() {
		s.renewIncarnation(c.Incarnation)
		return s.memberList()
	}
	if c.GetEmptyShard() && (s.Level < version.Level5 || len(s.Shards) != 1) {
		return Reject(kvdpb.PlacementResult_INVALID, "an empty shard requires level %d and exactly one shard", version.Level5)
	}
	for _, id := range slices.Sorted(maps.Keys(s.Shards)) {
		if c.GetEmptyShard() {
			s.setShard(emptyOn(s.Shards[id], me.Id))
		} else if replicaOn(s.Shards[id], me.Id) == nil {
			return Reject(kvdpb.PlacementResult_NOT_FOUND, "member %016x has no replica of shard %d", me.Id, id)
		}
	}
	if len(s.Members) > 1 || s.Members[me.Id] == nil {
		s.forgetBackup()
	}
	if s.Members[me.Id] == nil {
		s.keepTenantsOn(me.Id)
	}
	s.renewIncarnation(c.Incarnation)
	s.forgetOthers(me)
	for _, d := range s.Shards {
		s.setShard(Alone(d, me.Id))
	}
	// Finish the splits in progress, by moving key ranges from the parent shards to their new child
	// shards. Do this only after all descriptors have been reduced to one replica, because that
	// also changes the parents' descriptors. The map's iteration order does not matter, because a
	// parent has at most one such child.
	for _, d := range s.Shards {
		s.activateChild(d)
	}
	s.abortCopies()
	if s.standby == nil {
		s.WindowEnd = s.windowAfterLoss(c.GetRevision())
	} else {
		next := proto.CloneOf(s.standby)
		next.Incomplete = true
		s.setStandby(next)
	}
	s.compactRevision = max(s.compactRevision, c.GetCompactRevision())
	if s.Level >= version.Level3 {
		s.raiseFloor(c.GetCompactRevision())
	}
	s.released = nil
	s.Changed()
	return s.memberList()
}

// windowAfterLoss returns a revision above all that a lost sequencer has assigned, if at most its
// last reservation is lost. highest is the highest revision in any surviving shard.
func (s *State) windowAfterLoss(highest int64) int64 {
	newest := max(highest, s.compactRevision, FirstRevision)
	return max(s.WindowEnd, newest+1) + forcedWindows*max(s.WindowEnd-newest, forcedWindow)
}

// emptyOn returns a descriptor whose Raft group restarts without data, with one new replica.
func emptyOn(d *kvdpb.Descriptor, member uint64) *kvdpb.Descriptor {
	only := &kvdpb.Replica{Member: member, Replica: nextReplica(d)}
	return &kvdpb.Descriptor{
		Shard: d.Shard, Start: d.Start, End: d.End, Generation: d.Generation, Config: d.Config + 1,
		Replicas: []*kvdpb.Replica{only}, Initial: []*kvdpb.Replica{proto.CloneOf(only)},
	}
}

// abortCopies is a step of --force-new-cluster. It aborts the shard merges that are still copying
// the right shard's data into the left shard. Such a copy cannot be used, because it may hold
// writes that the right shard's only surviving replica never received.
func (s *State) abortCopies() {
	for _, id := range slices.Sorted(maps.Keys(s.Shards)) {
		if m := s.Shards[id].Merge; m.GetLeft() == id && m.GetPhase() == kvdpb.Merge_COPYING {
			next := proto.CloneOf(m)
			next.Phase, next.Reason = kvdpb.Merge_ABORTING, "the cluster went on with one member"
			s.setMerge(next, nil)
		}
	}
}

// keepTenantsOn cancels the departure of the tenant members on a host.
func (s *State) keepTenantsOn(host uint64) {
	s.tenants = slices.Clone(s.tenants)
	for i, t := range s.tenants {
		if member, tenantMember := TenantMemberOn(t, host); tenantMember.GetState() == kvdpb.Seat_LEAVING {
			s.tenants[i], s.dirty.tenants[t.Number] = NextVersion(t), struct{}{}
			TenantMemberOf(s.tenants[i], member).State = kvdpb.Seat_SEATED
		}
	}
}

// forgetOthers permanently removes all members except me, and makes me a voter.
func (s *State) forgetOthers(me *kvdpb.Member) {
	// Record the next replica ID first, so that the removed members' IDs are never reused.
	s.Elastic.NextReplica = s.takeReplicaID()
	for id := range s.Members {
		if id != me.Id {
			delete(s.Members, id)
			s.dirty.members[id] = struct{}{}
			s.Elastic.removed[id] = struct{}{}
		}
	}
	delete(s.Elastic.departing, me.Id)
	for id := range s.Elastic.departing {
		s.Elastic.removed[id] = struct{}{}
	}
	clear(s.Elastic.departing)
	only := proto.CloneOf(me)
	only.Learner, only.Promoting, only.Votes = false, false, true
	s.setMember(only)
	s.Alarms = slices.DeleteFunc(slices.Clone(s.Alarms), func(a *kvdpb.Alarm) bool {
		_, gone := s.Elastic.removed[a.Member]
		return gone
	})
}

func replicaOn(d *kvdpb.Descriptor, member uint64) *kvdpb.Replica {
	i := slices.IndexFunc(d.GetReplicas(), func(r *kvdpb.Replica) bool { return r.Member == member })
	if i < 0 {
		return nil
	}
	return d.Replicas[i]
}

// Alone returns a copy of d whose only replica is the one on member. Any replica change in progress
// is discarded.
func Alone(d *kvdpb.Descriptor, member uint64) *kvdpb.Descriptor {
	next := cloneForReplicaChange(d)
	next.NextReplica = nextReplica(d)
	mine := &kvdpb.Replica{Member: member, Replica: replicaOn(d, member).Replica}
	began := slices.ContainsFunc(d.Initial, func(r *kvdpb.Replica) bool { return r.Replica == mine.Replica })
	next.Replicas, next.Initial = []*kvdpb.Replica{mine}, nil
	if began {
		// The surviving replica is one of the shard's initial replicas, and may not have started
		// yet. Make it the only initial replica, so that it bootstraps the raft group alone.
		next.Initial = []*kvdpb.Replica{proto.CloneOf(mine)}
	}
	next.Seeded = slices.DeleteFunc(slices.Clone(d.Seeded), func(m uint64) bool { return m != member })
	next.PreferredOwner, next.PreferredAutomatically = 0, false
	return next
}
