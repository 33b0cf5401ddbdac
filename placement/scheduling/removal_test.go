package scheduling

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

func TestRemovalCanBeCanceledWhileTheMemberIsListedAndHoldsData(t *testing.T) {
	start := func() *sizedCluster {
		c := newSizedCluster(t, 4, 12, 10000)
		c.Level = version.Level10
		c.RemoveMember(&kvdpb.RemoveMember{Id: 4})
		begin(t, c.State, c.decide())
		return c
	}
	finish := func(c *sizedCluster) {
		for _, d := range c.Shards {
			carryOut(c.State, d)
		}
		c.settle()
	}
	canceled := func(c *sizedCluster) bool {
		res, _ := c.ApplyElastic(clusterstate.Command(&kvdpb.CancelRemoval{Id: 4}))
		require.NoError(t, c.Check())
		require.Equal(t, res.Rejection == kvdpb.PlacementResult_NONE, c.view().Member(4) != nil)
		return c.view().Member(4) != nil
	}
	c := start()
	require.True(t, canceled(c))
	finish(c)
	require.Equal(t, 9, c.replicasOn(4), "the member gets its share back")

	c = start()
	c.Level = version.Level9
	require.False(t, canceled(c), "older members do not know the command")
	c = start()
	c.ApplyElastic(clusterstate.Command(&kvdpb.UnlistMember{Id: 4}))
	require.False(t, canceled(c), "tools may have deleted the machine")
	c = start()
	finish(c)
	require.False(t, canceled(c), "the member has handed over everything")
}
