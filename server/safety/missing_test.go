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
