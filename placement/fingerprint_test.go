package placement

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Replicas at the same index have the same checksum, whether their state came from the log, from
// disk or from a snapshot. Any difference in the state changes the checksum.
func TestPlacementReplicasAtSameIndexHaveSameChecksum(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster, ctx context.Context) {
		c.log.lead(1)
		c.allocate(ctx, 2, 1000)
		shard := c.node(1).Map().Live()[0]
		_, err := c.node(1).BeginSplit(ctx, shard.Shard, shard.Generation, append(shard.Start[:1:1], 'k'))
		require.NoError(t, err)
		require.NoError(t, c.node(3).RaiseAlarm(ctx, &kvdpb.Alarm{Member: 2, Type: kvdpb.Alarm_NO_SPACE}))
		require.Error(t, c.node(1).ChangeAuth(ctx,
			&kvdpb.AuthCommand{Id: 7, Change: &kvdpb.AuthCommand_DeleteUser{DeleteUser: &kvdpb.AuthName{Name: "nobody"}}}))
		require.NoError(t, c.disks[3].Sync())
		c.kill(3)
		c.boot(3)
		synctest.Wait()
		for id := range c.disks {
			require.NoError(t, c.node(id).Barrier(ctx))
		}
		indexes := c.node(1).StateIndexes()
		require.NotEmpty(t, indexes)
		at, want, err := c.node(1).StateHash(indexes)
		require.NoError(t, err)
		require.Equal(t, indexes[len(indexes)-1], at)
		for id := range c.disks {
			index, hash, err := c.node(id).StateHash(indexes)
			require.NoError(t, err)
			require.Equal(t, at, index)
			require.Equal(t, want, hash)
		}
		index, _, err := c.node(2).StateHash([]uint64{at + 1})
		require.NoError(t, err)
		require.Zero(t, index)

		state := c.node(1).Machine().state
		snapshot, err := clusterstate.StateFromProto(state.Proto())
		require.NoError(t, err)
		hash, err := snapshot.View(nil, at).Hash()
		require.NoError(t, err)
		require.Equal(t, want, hash)
		// The checksum covers whether an auth command was rejected, but not the text of the error.
		refused := state.Proto()
		require.NotEmpty(t, refused.Auth.Recent)
		refused.Auth.Recent = slices.Clone(refused.Auth.Recent)
		for i, text := range []string{"in other words", ""} {
			o := proto.CloneOf(refused.Auth.Recent[0])
			o.Refusal = text
			refused.Auth.Recent[0] = o
			other, err := clusterstate.StateFromProto(refused)
			require.NoError(t, err)
			hash, err := other.View(nil, at).Hash()
			require.NoError(t, err)
			require.Equal(t, i == 0, hash == want)
		}
		for what, change := range map[string]func(s *clusterstate.State){
			"level": func(s *clusterstate.State) { s.Level++ }, "next shard": func(s *clusterstate.State) { s.NextShard++ },
			"next replica": func(s *clusterstate.State) { s.Elastic.NextReplica = 99 },
			"window":       func(s *clusterstate.State) { s.WindowEnd++ },
			"alarms":       func(s *clusterstate.State) { s.Alarms = nil }, "dead": func(s *clusterstate.State) { s.Dead[99] = struct{}{} },
			"descriptor": func(s *clusterstate.State) { s.Shards[shard.Shard] = clusterstate.Alone(s.Shards[shard.Shard], 1) },
			"owner":      func(s *clusterstate.State) { s.Own.Epoch++ },
		} {
			other, err := clusterstate.StateFromProto(state.Proto())
			require.NoError(t, err)
			change(other)
			hash, err := other.View(nil, at).Hash()
			require.NoError(t, err)
			require.NotEqual(t, want, hash, what)
		}
	})
}
