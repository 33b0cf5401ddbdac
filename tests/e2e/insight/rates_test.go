package insight

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestRequestStatisticsSurviveRestartAndQuorumLoss checks that each member's request counts,
// latencies and errors survive a restart, and are available without quorum.
func TestRequestStatisticsSurviveRestartAndQuorumLoss(t *testing.T) {
	o := start(t, cluster.Options{Members: 3, Args: []string{"--unsafe-no-fsync"}})
	ctx := t.Context()
	for i, n := range []int{100, 300} {
		cli, err := o.Client(o.Members[i])
		require.NoError(t, err)
		defer cli.Close()
		for range n {
			_, err = cli.Put(ctx, "k", "v")
			require.NoError(t, err)
		}
	}
	for range 50 {
		_, err := o.cli.Get(ctx, "k", clientv3.WithRev(1<<40))
		require.Error(t, err)
	}
	// rates returns the request rate and the error rate from a series with a single data point.
	rates := func(l *kvdpb.PaceLines) (requests, failed float32) {
		require.Len(t, l.Requests, 1)
		require.LessOrEqual(t, l.Writes[0], l.Requests[0])
		require.LessOrEqual(t, l.MedianMicros[0], l.P99Micros[0])
		return l.Requests[0], l.Failed[0]
	}
	look := func() *kvdpb.PaceResponse {
		resp, err := o.admin.Pace(ctx, &kvdpb.PaceRequest{Seconds: 3600, Columns: 1})
		require.NoError(t, err)
		return resp
	}
	resp := look()
	require.Empty(t, resp.Silent)
	require.Len(t, resp.Members, 3)
	byName := func(resp *kvdpb.PaceResponse, name string) *kvdpb.PaceLines {
		for _, m := range resp.Members {
			if m.Name == name {
				return m.Lines
			}
		}
		t.Fatalf("%s is missing", name)
		return nil
	}
	first, failed := rates(byName(resp, o.Members[0].Name))
	second, none := rates(byName(resp, o.Members[1].Name))
	require.Positive(t, failed)
	require.Zero(t, none)
	require.InEpsilon(t, 50.0/150, failed/first, 0.1)
	require.Positive(t, byName(resp, o.Members[1].Name).P99Micros[0])
	all, _ := rates(resp.All)
	require.InEpsilon(t, first+second, all, 0.1)

	require.NoError(t, o.Members[1].Restart(ctx))
	require.Eventually(t, func() bool {
		resp = look()
		if len(resp.Silent) > 0 {
			return false
		}
		// The member loads its saved statistics after it has begun to serve.
		again, _ := rates(byName(resp, o.Members[1].Name))
		return again > 0
	}, testcluster.Timeout, 100*time.Millisecond, "the requests before the restart are forgotten")

	for _, bad := range []*kvdpb.PaceRequest{{Columns: 241}, {Seconds: 15 * 24 * 3600}} {
		_, err := o.admin.Pace(ctx, bad)
		require.Equal(t, codes.InvalidArgument, status.Code(err), err)
	}
	for _, m := range o.Members[1:] {
		require.NoError(t, m.Kill())
	}
	require.Eventually(t, func() bool { return len(look().Silent) == 2 }, testcluster.Timeout, 100*time.Millisecond)
	alone, _ := rates(look().All)
	require.Positive(t, alone)
}
