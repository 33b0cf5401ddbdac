package clusterstate

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// Tools act on etcd's member list: they delete the machine of a member that is no longer listed,
// and rely on a member that is no longer a learner. A change therefore appears in that list only
// after it has taken effect in the Raft groups of the cluster and its tenants:
//
//   - A promoted member is listed as a learner until FinishPromotion.
//   - A removed member is listed until ForgetMember. If its replicas cannot be moved off it, it is
//     listed until UnlistMember, which the sequencer proposes once [View.Dispensable] is true.
//
// Below level 7, those two commands do not exist, and each member evaluates Dispensable itself.

// Listed returns the member list that clients see, sorted by ID. alive reports whether a member is
// running.
func (v *View) Listed(alive func(member uint64) bool) []*kvdpb.Member {
	all := slices.Clone(v.Members)
	for i, m := range all {
		if m.Promoting {
			all[i] = proto.CloneOf(m)
			all[i].Learner = true
		}
	}
	for _, m := range v.Departing {
		if !m.Unlisted && (v.level >= version.Level7 || !v.Dispensable(m.Id, alive)) {
			all = append(all, m)
		}
	}
	slices.SortFunc(all, func(a, b *kvdpb.Member) int { return cmp.Compare(a.Id, b.Id) })
	return all
}

// Dispensable reports whether a member that is being removed may leave the member list although it
// still has replicas. Waiting for them must be useless, because the member is down or repairs are
// disabled, and each of its Raft groups must have a quorum of running members that stay.
func (v *View) Dispensable(member uint64, alive func(member uint64) bool) bool {
	return (!alive(member) && !v.AwaitsSpace(member) || !OrDefault(v.Settings.Repair, true)) && !v.needs(member, alive)
}

// AwaitsSpace reports whether a member's removal waits because its data does not fit on the other
// members. A dropped replica could not be rebuilt, so the member keeps its replicas during outages.
func (v *View) AwaitsSpace(member uint64) bool { return v.Peer(member).GetAwaitsSpace() }

// KeepsData reports whether a member belongs to the cluster, or its removal waits for space.
func (v *View) KeepsData(member uint64) bool { return v.Member(member) != nil || v.AwaitsSpace(member) }

func (s *State) awaitSpace(c *kvdpb.AwaitSpace) *kvdpb.PlacementResult {
	if s.Level < version.Level10 {
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and the command needs level %d", s.Level, version.Level10)
	}
	if m := s.Elastic.departing[c.GetId()]; m != nil && !m.Unlisted && m.AwaitsSpace != c.Awaits {
		m = proto.CloneOf(m)
		m.AwaitsSpace = c.Awaits
		s.Elastic.departing[m.Id] = m
		s.Changed()
	}
	return applied()
}

// requireLevel7 rejects a command that does not exist at the state's level.
func (s *State) requireLevel7() *kvdpb.PlacementResult {
	if s.Level < version.Level7 {
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and the command needs level %d", s.Level, version.Level7)
	}
	return nil
}

func (s *State) finishPromotion(c *kvdpb.FinishPromotion) *kvdpb.PlacementResult {
	if m := s.Members[c.GetId()]; m.GetPromoting() {
		m = proto.CloneOf(m)
		m.Promoting = false
		s.setMember(m)
		s.Changed()
	}
	return applied()
}

func (s *State) unlistMember(c *kvdpb.UnlistMember) *kvdpb.PlacementResult {
	if refused := s.requireLevel7(); refused != nil {
		return refused
	}
	if m := s.Elastic.departing[c.GetId()]; m != nil && !m.Unlisted {
		m = proto.CloneOf(m)
		m.Unlisted, m.AwaitsSpace = true, false
		s.Elastic.departing[m.Id] = m
		s.Changed()
	}
	return applied()
}
