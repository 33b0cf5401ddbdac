package scheduling

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestNeedsEscapeMemberNames(t *testing.T) {
	d := &kvdpb.Descriptor{Shard: 2, Replicas: []*kvdpb.Replica{{Member: 1, Replica: 1}, {Member: 2, Replica: 2}}}
	v := &clusterstate.View{
		Members: []*kvdpb.Member{{Id: 1, Name: "m1"}}, Departing: []*kvdpb.Member{{Id: 2, Name: "m2\x1b[2J"}},
		Map: clusterstate.NewMap(1, map[uint64]*kvdpb.Descriptor{2: d}), Settings: &kvdpb.ClusterSettings{},
	}
	needs := NewPlan(v, func(uint64) bool { return true }, func(uint64) bool { return false }).Needs()
	require.Equal(t, `m2\x1b[2J is being removed`, needs[0].Reason)
}
