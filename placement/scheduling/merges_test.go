package scheduling

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestReplicasStayInDifferentZonesWhenMovedForAShardMerge(t *testing.T) {
	v := &clusterstate.View{}
	for i, zone := range strings.Split("abcbac", "") {
		v.Members = append(v.Members, &kvdpb.Member{Id: uint64(i) + 1, Zone: zone})
	}
	left := &kvdpb.Descriptor{Replicas: []*kvdpb.Replica{{Member: 4}, {Member: 5}, {Member: 3}}}
	right := &kvdpb.Descriptor{Replicas: []*kvdpb.Replica{{Member: 1}, {Member: 2}, {Member: 3}}}
	from, to := NextMergeMove(v, left, right)
	require.Equal(t, [2]uint64{1, 5}, [2]uint64{from, to})
	from, to = NextMergeMove(&clusterstate.View{}, left, right)
	require.Equal(t, [2]uint64{1, 4}, [2]uint64{from, to}, "without zones")
}
