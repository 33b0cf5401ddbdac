package scheduler

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestLearnerReceivesReplicasThatVoteAfterItsPromotion(t *testing.T) {
	for _, members := range []int{1, 2, 4} {
		c := newSizedCluster(t, members, 8, 10000)
		c.add(9, 10000, true)
		require.Len(t, c.view().Missing(9), 8)
		c.settle()
		require.Empty(t, c.view().Missing(9))
		copies := map[uint64]uint64{}
		for _, d := range c.Shards {
			require.Equal(t, members, replication.Voters(d, allMembers))
			copies[d.Shard] = d.ReplicaOn(9).Replica
		}

		c.ApplyElastic(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_PromoteMember{PromoteMember: &kvdpb.PromoteMember{Id: 9}}})
		require.True(t, c.view().Listed(allMembers)[members].Learner, "its replicas do not vote yet")
		begin(t, c.State, c.decide())
		for _, d := range c.Shards {
			c.PromoteReplica(&kvdpb.PromoteReplica{Shard: d.Shard, Replica: copies[d.Shard], Learner: true})
			require.Nil(t, c.Shards[d.Shard].VoterOn(9), "a delayed report from its time as a learner gives no vote")
			carryOut(c.State, d)
			require.Equal(t, copies[d.Shard], c.Shards[d.Shard].VoterOn(9).GetReplica(), "nothing is copied again")
		}
	}
}

func TestRemovedMemberIsListedUntilClusterCanDoWithoutIt(t *testing.T) {
	c := newSizedCluster(t, 3, 12, 10000)
	c.add(4, 10000, false)
	c.RemoveMember(&kvdpb.RemoveMember{Id: 1})
	require.Len(t, c.view().Listed(allMembers), 4)
	require.False(t, c.view().Dispensable(1, allMembers), "it is running and can hand over its replicas")
	require.False(t, c.view().Dispensable(1, func(id uint64) bool { return id > 2 }), "another replica is down too")
	require.True(t, c.view().Dispensable(1, func(id uint64) bool { return id > 1 }))

	begin(t, c.State, c.decide())
	c.down = 1
	require.Len(t, c.decide(), 12-clusterstate.DefaultMaxChanges, "dead replicas are dropped while copies use up max-changes")
}

func TestReplicaOfRemovedMemberThatMayReturnIsReplacedFirst(t *testing.T) {
	s := evenState(t, 4, 1)
	s.RemoveMember(&kvdpb.RemoveMember{Id: 1})
	snap := snapshotOf(s.View(nil, 1), func(id uint64) bool { return id != 1 }, noMembers)
	snap.MayReturn = allMembers
	require.Equal(t, uint64(1), commandsOf(New().Decide(snap, 0))[0].GetAddReplica().GetReplaces())
}

func TestCopyYieldsToRemovalOfDeadVoterThatWeakensQuorum(t *testing.T) {
	c := newSizedCluster(t, 5, 1, 10000)
	c.settle()
	c.RemoveMember(&kvdpb.RemoveMember{Id: 5})
	c.settle()
	c.add(6, 10000, true)
	begin(t, c.State, c.decide())
	c.down = 4
	require.Empty(t, c.decide(), "clients still count the member")
	c.RemoveMember(&kvdpb.RemoveMember{Id: 4})
	require.Equal(t, c.Shards[clusterstate.FirstShard].ReplicaOn(6).Replica, c.decide()[0].GetRemoveReplica().GetReplica())
}
