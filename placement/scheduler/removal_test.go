package scheduler

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/replication"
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

func TestRemovalCanBeCanceledWhileTheMemberIsListedAndHoldsData(t *testing.T) {
	start := func() *sizedCluster {
		c := newSizedCluster(t, 4, 12, 10000)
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
	c.ApplyElastic(clusterstate.Command(&kvdpb.UnlistMember{Id: 4}))
	require.False(t, canceled(c), "tools may have deleted the machine")
	c = start()
	finish(c)
	require.False(t, canceled(c), "the member has handed over everything")
}

func TestRemovalThatWaitsForSpaceDropsNoReplicaDuringAnOutage(t *testing.T) {
	c := newSizedCluster(t, 4, 12, 1150)
	c.RemoveMember(&kvdpb.RemoveMember{Id: 4})
	c.settle()
	held := c.replicasOn(4)
	require.Positive(t, held)
	c.silent = true
	for _, c.down = range []uint64{1, 2, 3, 4} {
		c.settle()
		for _, d := range c.Shards {
			require.Len(t, d.Replicas, 3, "member %d is down", c.down)
		}
		require.Equal(t, held, c.replicasOn(4), "member %d is down", c.down)
		require.False(t, c.view().Dispensable(4, func(id uint64) bool { return id != c.down }))
	}

	gone := func(id uint64) bool { return id == 4 }
	commands := schedule(c.view(), allMembers, gone)
	require.Len(t, commands, 1)
	begin(t, c.State, commands)
	require.False(t, c.view().AwaitsSpace(4), "waiting ends if the member stays down")

	c.down = 0
	c.settle()
	require.True(t, c.view().AwaitsSpace(4))
	c.add(5, 2000, false)
	c.settle()
	require.Zero(t, c.replicasOn(4))
}

func TestBlockedRiseOfTheReplicaCountIsUndone(t *testing.T) {
	c := newSizedCluster(t, 5, 12, 1100)
	c.Elastic.Settings = &kvdpb.ClusterSettings{Replicas: new(uint32(5))}
	c.settle()
	require.True(t, replication.Exceeds(c.view().Map.Live(), 3))
	c.Elastic.Settings = &kvdpb.ClusterSettings{}
	c.settle()
	require.True(t, c.view().ReplicasLimited)
	for _, d := range c.Shards {
		require.Len(t, d.Replicas, 3)
	}
}
