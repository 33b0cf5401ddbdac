package server

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestRecoveryRestartsTheMemberWithinItsProcess(t *testing.T) {
	c := newCluster(t, 2)
	defer c.stop(0, 1)
	c.startWith(t, func(cfg *config.Config) { cfg.ElectionTimeout = time.Second }, 0, 1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cli := c.client(t, 0)
	put, err := cli.Put(ctx, "k", "v")
	require.NoError(t, err)
	admin := kvdpb.NewRecoveryAdminClient(cli.ActiveConnection())
	recoverWithout := func(lost string) (*kvdpb.RecoveryPlan, error) {
		for range timeutil.Every(ctx, 100*time.Millisecond) {
			resp, err := admin.Advance(ctx, &kvdpb.RecoverRequest{Lost: []string{lost}})
			if err != nil && status.Code(err) != codes.Unavailable || resp.GetPhase() == kvdpb.RecoverResponse_DONE {
				return resp.GetPlan(), err
			}
		}
		return nil, ctx.Err()
	}
	_, err = recoverWithout("m1")
	require.ErrorContains(t, err, "m1 still responds")
	_, err = recoverWithout("m7")
	require.ErrorContains(t, err, `no member "m7"`)

	c.stop(1)
	for range 2 { // a repetition reports the same recovery
		plan, err := recoverWithout("m1")
		require.NoError(t, err)
		require.Equal(t, kvdpb.RecoveredRange_STALE, plan.Clusters[0].Ranges[0].Outcome)
	}
	got, err := cli.Get(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, put.Header.Revision, got.Kvs[0].ModRevision)
	require.Greater(t, got.Header.Revision, int64(1e9))
	resumed := <-cli.Watch(ctx, "k", clientv3.WithRev(put.Header.Revision+1))
	require.ErrorIs(t, resumed.Err(), rpctypes.ErrCompacted)
	require.Empty(t, c.members[0].Stopped(), "the restarts are no failure")

	_, err = Start(ctx, c.config(t, 1))
	require.True(t, Removed(err), "%v", err)
}
