package clusterstate

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// WantedReplicas returns how many voting replicas each shard should have: the replication factor,
// limited by the number of members that are not learners.
func (v *View) WantedReplicas() int { return min(v.PlannedReplicas(), v.places(v.Members)) }

// PlannedReplicas returns what WantedReplicas will be once the running learners are promoted. If it
// is higher than WantedReplicas, a promotion raises the number of failures that clients expect the
// cluster to survive, or the number of members that they expect to have the data. Each learner then
// receives a non-voting replica of every shard in advance.
func (v *View) PlannedReplicas() int {
	members, voters, promoted := slices.Clone(v.Members), 0, false
	for i, m := range members {
		switch {
		case m.Votes:
			voters++
		case m.Learner && m.Name != "" && v.level >= version.Level7:
			members[i] = proto.CloneOf(m)
			members[i].Learner, promoted = false, true
		}
	}
	if promoted {
		voters += len(newVoters(members))
	}
	places := v.places(members)
	if set := v.Settings.Replicas; set != nil {
		return min(int(*set), places)
	}
	return min(v.defaultReplicas(min(voters, places)), places)
}

// places counts the members that can hold a voting replica. A member that has never started does
// not count, unless a replica is already assigned to it. A tenant's initial members, for example,
// get their replicas before they start.
func (v *View) places(members []*kvdpb.Member) (n int) {
	for _, m := range members {
		if !m.Learner && (m.Name != "" || v.keepsReplica(m.Id)) {
			n++
		}
	}
	return n
}

// Missing returns the shards of which a member has yet to receive a replica: for a learner, those
// that it needs before its promotion, and for another member, those that have too few voters
// without it.
func (v *View) Missing(member uint64) (shards []uint64) {
	m, wanted := v.Member(member), v.WantedReplicas()
	if m == nil || m.Learner && v.PlannedReplicas() == wanted {
		return nil
	}
	stays := func(id uint64) bool { return v.Member(id) != nil }
	for _, d := range v.Map.Live() {
		r := d.ReplicaOn(member)
		complete := r != nil && !r.Joining && !r.Leaving && (m.Learner || !r.NonVoting)
		expected := r.GetJoining() || OrDefault(v.Settings.Repair, true)
		if !complete && expected && (m.Learner || r.GetRebuild() || replication.Voters(d, stays) < wanted) {
			shards = append(shards, d.Shard)
		}
	}
	return shards
}

func (s *State) limitReplicas(c *kvdpb.LimitReplicas) *kvdpb.PlacementResult {
	if refused := s.requireLevel7(); refused != nil {
		return refused
	}
	s.Elastic.replicasLimited = c.GetLimited()
	s.Changed()
	return applied()
}

// ReplicasScale reports whether the default replica count rises from three to five once five
// members vote. It does not in clusters that an early release created.
func (v *View) ReplicasScale() bool {
	if v.level >= version.Level8 {
		return v.replicasScale
	}
	return replication.HasScalingMark(v.Map.ByID(FirstShard))
}

// defaultReplicas returns the default number of replicas per shard, given the number of voters in
// the placement group. The default follows the number of voters, not of members, for two reasons:
//
//   - Shards gain nothing by surviving more failures than the placement group does.
//   - Some members may be non-voting because their zone would otherwise hold a majority. Five
//     replicas per shard would then put a majority into that zone.
func (v *View) defaultReplicas(voters int) int {
	if voters <= DefaultReplicas || v.ReplicasLimited {
		return DefaultReplicas
	}
	first := v.Map.ByID(FirstShard)
	switch {
	case !v.ReplicasScale():
		return DefaultReplicas
	case voters >= replication.Large:
		return replication.Large
	case len(v.Departing)+len(v.removed) == 0:
		return DefaultReplicas
	}
	// A cluster that has shrunk from five voters to four keeps four replicas per shard, instead of
	// dropping to three. This happens temporarily whenever one of five members is replaced.
	// Dropping to three would delete an intact replica of every shard, only to copy it again later.
	kept := replication.Voters(first, func(uint64) bool { return true })
	return min(max(kept, DefaultReplicas), voters)
}

func (v *View) keepsReplica(member uint64) bool {
	for _, d := range v.Map.All() {
		if r := d.ReplicaOn(member); r != nil && (!r.Leaving || r.Rebuild) {
			return true
		}
	}
	return false
}
