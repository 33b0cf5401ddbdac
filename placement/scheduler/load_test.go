package scheduler

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestMovesForLoadFollowThePlacementRules(t *testing.T) {
	const shard = clusterstate.FirstShard
	z := newZoned(t, "abca", 1, 2, 3)
	require.True(t, z.plan().CanMove(shard, 1, 4))
	require.False(t, z.plan().CanMove(shard, 2, 4), "two replicas would share a zone")
	require.False(t, z.plan().CanMove(shard, 1, 2), "the receiver has a replica")
	require.False(t, z.plan().CanMove(shard, 1, 99), "the receiver is unknown")
	for free, fits := range map[int64]bool{150: false, 1000: true} {
		p := z.plan()
		p.Space = func() *replication.Space {
			return &replication.Space{Shards: map[uint64]int64{shard: 100}, Disks: map[uint64]replication.Disk{1: {Free: 1e6}, 4: {Free: free}}}
		}
		require.Equal(t, fits, p.CanMove(shard, 1, 4), "%d bytes are free", free)
	}
	z.down[2] = true
	require.False(t, z.plan().CanMove(shard, 1, 4), "a replica is down")
	clear(z.down)

	p := z.plan()
	for i := range uint64(clusterstate.DefaultMaxChanges + 1) {
		require.Equal(t, i < clusterstate.DefaultMaxChanges, p.Reserve(shard+i, 1, 4))
	}
	require.EqualValues(t, 4, p.reserved(shard).GetAddReplica().GetMember())
	z.Elastic.Settings = &kvdpb.ClusterSettings{BalanceReplicas: proto.Bool(false)}
	require.False(t, z.plan().CanMove(shard, 1, 4))
}

func TestBalancingCountsLeavesHeldAndPreferredReplicas(t *testing.T) {
	z := newZoned(t, "----", 1, 2, 3)
	held := balance.Held{}
	for id, d := range z.Shards {
		d.PreferredOwner, held[id] = 1, 2
	}
	s := New()
	s.held = held
	commands := commandsOf(s.Decide(*z.snapshot(), 0))
	require.NotEmpty(t, commands)
	for _, c := range commands {
		require.EqualValues(t, 3, c.GetAddReplica().GetReplaces())
	}
}
