package safety

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestHealthyMemberStaysReadyWhileAPausedMemberLacksAReplica(t *testing.T) {
	s := newTestSafety(nil, nil)
	s.cfg.Alive = func(uint64) bool { return true }
	v := s.cfg.Placement.View()
	v.Members = []*kvdpb.Member{{Id: 1, Name: "m1"}, {Id: 2, Name: "m2"}, {Id: 3, Name: "m3"}}
	v.Map = clusterstate.NewMap(1, map[uint64]*kvdpb.Descriptor{7: {Shard: 7, Phase: kvdpb.Descriptor_LIVE, Replicas: []*kvdpb.Replica{
		{Member: 1, Replica: 1}, {Member: 2, Replica: 2}, {Member: 3, Replica: 4, Joining: true, NonVoting: true},
	}}})
	require.ErrorContains(t, s.missing(false), "has not been copied")
	s.cfg.PeerPaused = func(member uint64) bool { return member == 3 }
	require.NoError(t, s.missing(false))
}

// A tool must see that a shard is being rebuilt after a removal, also if it ignores the health of
// the member that it deletes next.
func TestNewestMembersAreUnreadyWhileShardOfRemovedMemberIsRebuilt(t *testing.T) {
	unready := func(voters ...uint64) (members []uint64) {
		s := newTestSafety(nil, nil)
		s.cfg.Alive = func(member uint64) bool { return member != 6 }
		v := s.cfg.Placement.View()
		v.Members, v.Departing = nil, []*kvdpb.Member{{Id: 6, Name: "m", Replica: 6, Unlisted: true}}
		for id := uint64(1); id <= 5; id++ {
			v.Members = append(v.Members, &kvdpb.Member{Id: id, Name: "m", Replica: id, Votes: true})
		}
		d := &kvdpb.Descriptor{Shard: 7, Phase: kvdpb.Descriptor_LIVE}
		for _, id := range voters {
			d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: id, Replica: id})
		}
		v.Map = clusterstate.NewMap(1, map[uint64]*kvdpb.Descriptor{7: d})
		for _, m := range v.Members {
			s.cfg.Member = m.Id
			if s.missing(false) != nil {
				members = append(members, m.Id)
			}
		}
		return members
	}
	require.Empty(t, unready(1, 2, 5))
	require.Equal(t, []uint64{5}, unready(1, 2))
	require.Equal(t, []uint64{5}, unready(1, 2, 6))
	require.Equal(t, []uint64{4, 5}, unready(1, 5))
	require.Empty(t, unready(1, 6), "waiting does not help a shard without quorum")
}

func TestRestartedMemberIsReadyWhileARemovalWaitsForSpace(t *testing.T) {
	s := newTestSafety(nil, nil)
	s.cfg.Alive = func(uint64) bool { return true }
	v := s.cfg.Placement.View()
	v.Members = []*kvdpb.Member{{Id: 1, Name: "m1"}, {Id: 2, Name: "m2"}, {Id: 3, Name: "m3"}}
	v.Departing = []*kvdpb.Member{{Id: 4, Name: "m4"}}
	v.Map = clusterstate.NewMap(1, map[uint64]*kvdpb.Descriptor{7: {Shard: 7, Phase: kvdpb.Descriptor_LIVE, Replicas: []*kvdpb.Replica{
		{Member: 2, Replica: 2}, {Member: 3, Replica: 3}, {Member: 4, Replica: 4},
	}}})
	require.ErrorContains(t, s.missing(true), "has not been copied")
	v.Departing[0].AwaitsSpace = true
	require.NoError(t, s.missing(true))
}
