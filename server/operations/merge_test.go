package operations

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
	right := &kvdpb.Descriptor{Replicas: []*kvdpb.Replica{{Member: 1}, {Member: 2}, {Member: 3}}}
	from, to := nextMove(v, right, []uint64{1, 2}, []uint64{4, 5})
	require.Equal(t, [2]uint64{1, 5}, [2]uint64{from, to})
	from, to = nextMove(&clusterstate.View{}, right, []uint64{1, 2}, []uint64{4, 5})
	require.Equal(t, [2]uint64{1, 4}, [2]uint64{from, to}, "without zones")
}
