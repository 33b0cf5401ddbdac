package clusterstate

import (
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// elastic holds the cluster settings, and the membership state other than the member list.
//
// A member is removed in two stages. First it is marked as departing: the other members still
// communicate with it until no raft group has a replica on it. Then ForgetMember moves it to the
// removed set, and its ID is rejected forever. listing.go describes what clients see meanwhile.
type elastic struct {
	departing map[uint64]*kvdpb.Member
	removed   map[uint64]struct{}
	// NextReplica is a lower bound for the placement group replica ID of the next member. See
	// replicaID.
	NextReplica     uint64
	Settings        *kvdpb.ClusterSettings
	settingsVersion uint64
	// These fields are described in kvdpb.PlacementState.
	replicasLimited bool
	replicasScale   bool
	mergedEntries   uint64
}

func newElastic() elastic {
	return elastic{departing: map[uint64]*kvdpb.Member{}, removed: map[uint64]struct{}{}}
}

// ApplyElastic applies a command that changes members, replicas, preferred owners or settings, or
// that belongs to a shard merge. ok is false for any other command.
func (s *State) ApplyElastic(cmd *kvdpb.PlacementCommand) (res *kvdpb.PlacementResult, ok bool) {
	switch c := cmd.GetCommand().(type) {
	case *kvdpb.PlacementCommand_AddMember:
		res = s.AddMember(c.AddMember)
	case *kvdpb.PlacementCommand_PromoteMember:
		res = s.promoteMember(c.PromoteMember)
	case *kvdpb.PlacementCommand_RemoveMember:
		res = s.RemoveMember(c.RemoveMember)
	case *kvdpb.PlacementCommand_CancelRemoval:
		res = s.cancelRemoval(c.CancelRemoval)
	case *kvdpb.PlacementCommand_AwaitSpace:
		res = s.awaitSpace(c.AwaitSpace)
	case *kvdpb.PlacementCommand_FinishPromotion:
		res = s.finishPromotion(c.FinishPromotion)
	case *kvdpb.PlacementCommand_UnlistMember:
		res = s.unlistMember(c.UnlistMember)
	case *kvdpb.PlacementCommand_LimitReplicas:
		res = s.limitReplicas(c.LimitReplicas)
	case *kvdpb.PlacementCommand_MarkSplit:
		res = s.markSplit(c.MarkSplit)
	case *kvdpb.PlacementCommand_SetPeerUrls:
		res = s.setPeerURLs(c.SetPeerUrls)
	case *kvdpb.PlacementCommand_ForgetMember:
		res = s.ForgetMember(c.ForgetMember)
	case *kvdpb.PlacementCommand_AddReplica:
		res = s.AddReplica(c.AddReplica)
	case *kvdpb.PlacementCommand_PromoteReplica:
		res = s.PromoteReplica(c.PromoteReplica)
	case *kvdpb.PlacementCommand_RemoveReplica:
		res = s.RemoveReplica(c.RemoveReplica)
	case *kvdpb.PlacementCommand_DropReplica:
		res = s.DropReplica(c.DropReplica)
	case *kvdpb.PlacementCommand_RebuildReplica:
		res = s.rebuildReplica(c.RebuildReplica)
	case *kvdpb.PlacementCommand_PreferOwner:
		res = s.PreferOwner(c.PreferOwner)
	case *kvdpb.PlacementCommand_SetClusterSettings:
		res = s.setSettings(c.SetClusterSettings)
	default:
		return s.applyMerge(cmd)
	}
	return res, true
}

// ElasticCommand reports whether cmd is a membership or replica command that any member may
// request.
func ElasticCommand(cmd *kvdpb.PlacementCommand) bool {
	switch cmd.GetCommand().(type) {
	case *kvdpb.PlacementCommand_AddMember, *kvdpb.PlacementCommand_PromoteMember, *kvdpb.PlacementCommand_RemoveMember,
		*kvdpb.PlacementCommand_SetPeerUrls, *kvdpb.PlacementCommand_ForgetMember, *kvdpb.PlacementCommand_AddReplica,
		*kvdpb.PlacementCommand_PromoteReplica, *kvdpb.PlacementCommand_RemoveReplica, *kvdpb.PlacementCommand_DropReplica,
		*kvdpb.PlacementCommand_RebuildReplica, *kvdpb.PlacementCommand_PreferOwner, *kvdpb.PlacementCommand_SetClusterSettings,
		*kvdpb.PlacementCommand_BeginMerge, *kvdpb.PlacementCommand_AbortMerge, *kvdpb.PlacementCommand_MergeAborted,
		*kvdpb.PlacementCommand_MergeSurrendered, *kvdpb.PlacementCommand_MergeDone, *kvdpb.PlacementCommand_MarkSplit,
		*kvdpb.PlacementCommand_FinishPromotion, *kvdpb.PlacementCommand_UnlistMember, *kvdpb.PlacementCommand_LimitReplicas,
		*kvdpb.PlacementCommand_CancelRemoval, *kvdpb.PlacementCommand_AwaitSpace:
		return true
	}
	return false
}

// elasticMeta copies s.Elastic into p, the state's metadata record.
func (s *State) elasticMeta(p *kvdpb.PlacementState) {
	for _, id := range slices.Sorted(maps.Keys(s.Elastic.departing)) {
		p.Departing = append(p.Departing, s.Elastic.departing[id])
	}
	p.Removed = slices.Sorted(maps.Keys(s.Elastic.removed))
	p.NextReplica = s.Elastic.NextReplica
	p.Settings, p.SettingsVersion = s.Elastic.Settings, s.Elastic.settingsVersion
	p.ReplicasScale = s.Elastic.replicasScale
	p.ReplicasLimited, p.MergedEntries = s.Elastic.replicasLimited, s.Elastic.mergedEntries
}

func (s *State) setElasticMeta(p *kvdpb.PlacementState) {
	s.Elastic = newElastic()
	for _, m := range p.GetDeparting() {
		s.Elastic.departing[m.GetId()] = m
	}
	for _, id := range p.GetRemoved() {
		s.Elastic.removed[id] = struct{}{}
	}
	s.Elastic.NextReplica = p.GetNextReplica()
	s.Elastic.Settings, s.Elastic.settingsVersion = p.GetSettings(), p.GetSettingsVersion()
	s.Elastic.replicasLimited, s.Elastic.mergedEntries = p.GetReplicasLimited(), p.GetMergedEntries()
	s.Elastic.replicasScale = p.GetReplicasScale()
}

// replicaID returns the placement group replica ID for the next new member. Below compatibility
// level 1, this may be the ID of a removed member's replica, which Raft rejects. The operator must
// then add the member again (see "Notes on old data" in docs/internals/formats.md).
func (s *State) replicaID() uint64 {
	next := max(s.Elastic.NextReplica, 1)
	for _, all := range []map[uint64]*kvdpb.Member{s.Members, s.Elastic.departing} {
		for _, m := range all {
			next = max(next, m.Replica+1)
		}
	}
	return next
}

// takeReplicaID returns the placement group replica ID for the next member, and marks that ID as
// used.
func (s *State) takeReplicaID() uint64 {
	next := s.replicaID()
	s.Elastic.NextReplica = next + 1
	return next
}

// memberList returns a successful command result that lists all members, sorted by ID.
func (s *State) memberList() *kvdpb.PlacementResult {
	res := &kvdpb.PlacementResult{}
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		res.Members = append(res.Members, s.Members[id])
	}
	return res
}

// AddMember adds a member. It runs the same checks as etcd, in the same order.
func (s *State) AddMember(c *kvdpb.AddMember) *kvdpb.PlacementResult {
	m := c.GetMember()
	if m.GetId() == 0 || len(m.GetPeerUrls()) == 0 {
		return Reject(kvdpb.PlacementResult_INVALID, "member without id or peer URL")
	}
	if r := s.refuseRemoved(m.Id); r != nil {
		return r
	}
	if s.Members[m.Id] != nil {
		return Reject(kvdpb.PlacementResult_MEMBER_EXISTS, "member %016x exists", m.Id)
	}
	if r := s.refuseURLs(m.Id, m.PeerUrls); r != nil {
		return r
	}
	if m.Learner {
		learners := uint64(0)
		for _, other := range s.Members {
			if other.Learner {
				learners++
			}
		}
		if learners+1 > c.GetMaxLearners() {
			return Reject(kvdpb.PlacementResult_TOO_MANY_LEARNERS, "the cluster has %d learners; the maximum is %d",
				learners, c.GetMaxLearners())
		}
	}
	added := &kvdpb.Member{Id: m.Id, PeerUrls: slices.Clone(m.PeerUrls), Learner: m.Learner, Replica: s.takeReplicaID()}
	s.setMember(added)
	s.assignVotes()
	s.Changed()
	return s.memberList()
}

// refuseRemoved rejects the ID of a member that was removed.
func (s *State) refuseRemoved(id uint64) *kvdpb.PlacementResult {
	_, gone := s.Elastic.removed[id]
	if gone || s.Elastic.departing[id] != nil {
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "member %016x was removed", id)
	}
	return nil
}

// refuseURLs rejects peer URLs that another member uses.
func (s *State) refuseURLs(id uint64, urls []string) *kvdpb.PlacementResult {
	for _, other := range slices.Sorted(maps.Keys(s.Members)) {
		for _, u := range s.Members[other].PeerUrls {
			if other != id && slices.Contains(urls, u) {
				return Reject(kvdpb.PlacementResult_PEER_URL_EXISTS, "member %016x has the peer URL %s", other, u)
			}
		}
	}
	return nil
}

func (s *State) promoteMember(c *kvdpb.PromoteMember) *kvdpb.PlacementResult {
	if r := s.refuseRemoved(c.GetId()); r != nil {
		return r
	}
	old := s.Members[c.GetId()]
	switch {
	case old == nil:
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "member %016x does not exist", c.GetId())
	case !old.Learner:
		return Reject(kvdpb.PlacementResult_NOT_LEARNER, "member %016x is not a learner", c.GetId())
	}
	m := proto.CloneOf(old)
	m.Learner, m.Promoting = false, s.Level >= version.Level7
	s.setMember(m)
	s.assignVotes()
	s.Changed()
	return s.memberList()
}

// RemoveMember starts removing a member: it moves the member from the member list to the departing
// members. Only cancelRemoval undoes this.
func (s *State) RemoveMember(c *kvdpb.RemoveMember) *kvdpb.PlacementResult {
	if r := s.refuseRemoved(c.GetId()); r != nil {
		return r
	}
	m := s.Members[c.GetId()]
	if m == nil {
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "member %016x does not exist", c.GetId())
	}
	left := 0
	for id, other := range s.Members {
		if id != m.Id && !other.Learner {
			left++
		}
	}
	if left == 0 {
		return Reject(kvdpb.PlacementResult_INVALID, "no voting member would be left")
	}
	delete(s.Members, m.Id)
	s.dirty.members[m.Id] = struct{}{}
	s.Elastic.departing[m.Id] = m
	s.assignVotes()
	s.Changed()
	return s.memberList()
}

// cancelRemoval makes a departing member a member again, with the vote that it had. The replicas
// that have left it stay where they are. Once the member holds no data, the sequencer may be
// removing its replica of the placement group, so the removal must finish.
func (s *State) cancelRemoval(c *kvdpb.CancelRemoval) *kvdpb.PlacementResult {
	m := s.Elastic.departing[c.GetId()]
	switch {
	case s.Level < version.Level10:
		return Reject(kvdpb.PlacementResult_INVALID, "%v", errCannotCancel(s.Level))
	case s.Members[c.GetId()] != nil: // a repeated command
		return s.memberList()
	case m == nil:
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "member %016x does not exist", c.GetId())
	case m.Unlisted || ReplicasOn(s.Shards, m.Id)+tenantMembersOn(s.tenants, m.Id) == 0:
		return TooLateToCancel(m.Id)
	}
	if r := s.refuseURLs(m.Id, m.PeerUrls); r != nil {
		return r
	}
	delete(s.Elastic.departing, m.Id)
	m = proto.CloneOf(m)
	m.AwaitsSpace = false
	s.setMember(m)
	s.assignVotes()
	s.Changed()
	return s.memberList()
}

// TooLateToCancel rejects the cancellation of a removal that has passed its point of no return.
func TooLateToCancel(member uint64) *kvdpb.PlacementResult {
	return Reject(kvdpb.PlacementResult_INVALID, "cannot cancel the removal of member %x: it is too far advanced. "+
		"Wait until the member exits, then start it with --join to add it again", member)
}

func errCannotCancel(level version.Level) error {
	return fmt.Errorf("cannot cancel a removal: that requires cluster level %d, and the cluster is at level %d. "+
		"Keep the member running: it serves its replicas until they have moved. If they do not fit, "+
		"add a member or free up space, and the removal finishes automatically", version.Level10, level)
}

// ForgetMember completes the removal of a member, once it has no shard replicas or tenant members
// left. The member's replica of the placement group must be gone too, but the state does not record
// that. So the sequencer proposes this command only after it has removed that replica.
func (s *State) ForgetMember(c *kvdpb.ForgetMember) *kvdpb.PlacementResult {
	if _, gone := s.Elastic.removed[c.GetId()]; gone {
		return applied()
	}
	if s.Elastic.departing[c.GetId()] == nil {
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "member %016x is not being removed", c.GetId())
	}
	if n := ReplicasOn(s.Shards, c.GetId()); n > 0 {
		return Reject(kvdpb.PlacementResult_BUSY, "member %016x has %d replicas", c.GetId(), n)
	}
	if n := tenantMembersOn(s.tenants, c.GetId()); n > 0 {
		return Reject(kvdpb.PlacementResult_BUSY, "member %016x has %d seats of tenants", c.GetId(), n)
	}
	if s.Level >= version.Level1 {
		s.Elastic.NextReplica = s.replicaID()
	}
	delete(s.Elastic.departing, c.GetId())
	s.Elastic.removed[c.GetId()] = struct{}{}
	s.Changed()
	return applied()
}

// ReplicasOn counts the replicas of shards on a member.
func ReplicasOn(shards map[uint64]*kvdpb.Descriptor, member uint64) int {
	n := 0
	for _, d := range shards {
		for _, r := range d.Replicas {
			if r.Member == member {
				n++
			}
		}
	}
	return n
}

func (s *State) setPeerURLs(c *kvdpb.SetPeerURLs) *kvdpb.PlacementResult {
	if r := s.refuseRemoved(c.GetId()); r != nil {
		return r
	}
	old := s.Members[c.GetId()]
	if old == nil {
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "member %016x does not exist", c.GetId())
	}
	if len(c.PeerUrls) == 0 {
		return Reject(kvdpb.PlacementResult_INVALID, "member without peer URL")
	}
	if r := s.refuseURLs(c.Id, c.PeerUrls); r != nil {
		return r
	}
	if !slices.Equal(old.PeerUrls, c.PeerUrls) {
		m := proto.CloneOf(old)
		m.PeerUrls = slices.Clone(c.PeerUrls)
		s.setMember(m)
		s.Changed()
	}
	return s.memberList()
}

// UpdateMember applies the attributes that a member publishes about itself.
func (s *State) UpdateMember(c *kvdpb.UpdateMember) *kvdpb.PlacementResult {
	old := s.Members[c.GetMember().GetId()]
	if old == nil {
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "member %016x does not exist", c.GetMember().GetId())
	}
	zone := ""
	if s.Level >= version.Level4 {
		zone = c.Member.Zone
	}
	if old.Publishes(c.Member.Name, c.Member.ClientUrls, zone) {
		return applied()
	}
	m := proto.CloneOf(old)
	m.Name, m.ClientUrls, m.Zone = c.Member.Name, c.Member.ClientUrls, zone
	s.setMember(m)
	if old.Zone != "" || s.zoned() {
		s.assignVotes()
	}
	s.Changed()
	return applied()
}
