package scheduler

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

func TestCancelingARemovalCancelsItsCopies(t *testing.T) {
	c := newCluster(t, 4)
	c.state.Level = version.Level10
	c.state.RemoveMember(&kvdpb.RemoveMember{Id: 1})
	require.Equal(t, []string{"move a replica of shard 2 from m1 to m4"}, c.decide())
	require.Empty(t, c.decide())
	c.state.ApplyElastic(clusterstate.Command(&kvdpb.CancelRemoval{Id: 1}))
	require.Equal(t, []string{"remove the replica of shard 2 on m4"}, c.decide())
	c.finish(2)
	require.Empty(t, c.decide())
	require.NotNil(t, c.state.Shard(2).VoterOn(1))
}
