package health

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
)

// A health check waits briefly for a shard that is being handed over. It does not wait if one of
// the shard's members is down.
func TestHealthCheckWaitsForShardOwnershipHandover(t *testing.T) {
	const up, down = 1, 2
	for name, c := range map[string]struct {
		member          uint64
		servedIn, takes time.Duration
		want            shard.Phase
	}{
		"served":           {up, 0, 0, shard.PhaseServing},
		"handed over":      {up, 25 * time.Millisecond, 30 * time.Millisecond, shard.PhaseServing},
		"without an owner": {up, time.Hour, handoverTimeout, shard.PhaseFollowing},
		"a member is down": {down, 25 * time.Millisecond, 0, shard.PhaseFollowing},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				describe := func(id uint64) router.ShardInfo {
					phase := shard.PhaseServing
					if id == 3 && time.Since(began) < c.servedIn {
						phase = shard.PhaseFollowing
					}
					return router.ShardInfo{
						Descriptor: &kvdpb.Descriptor{Shard: id, Replicas: []*kvdpb.Replica{{Member: up}, {Member: c.member}}},
						Status:     &kvdpb.ReplicaStatus{Shard: id, Phase: string(phase)},
					}
				}
				infos := []router.ShardInfo{describe(2), describe(3)}
				ctx, cancel := context.WithTimeout(t.Context(), handoverTimeout)
				defer cancel()
				awaitOwners(ctx, infos, func(member uint64) bool { return member == up }, func(these []*kvdpb.Descriptor) []router.ShardInfo {
					require.Len(t, these, 1, "who serves is not asked again")
					return []router.ShardInfo{describe(these[0].Shard)}
				})
				require.Equal(t, c.takes, time.Since(began))
				require.EqualValues(t, 2, infos[0].Status.Shard)
				require.EqualValues(t, c.want, infos[1].Status.Phase)
			})
		})
	}
}
