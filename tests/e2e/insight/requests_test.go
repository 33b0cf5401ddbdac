package insight

import (
	"fmt"
	"strings"
	"sync"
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

// TestDiagnosticsListSlowRequestsWatchesAndLeases checks that a slow write is reported with its
// key, its client and a breakdown of its time, and that watches and leases are reported with their
// progress.
func TestDiagnosticsListSlowRequestsWatchesAndLeases(t *testing.T) {
	o := start(t, cluster.Options{Members: 3, Args: []string{"--initial-split-keys=m"}})
	ctx := t.Context()

	// With fsync and many writers of one key, some writes take more than a millisecond.
	var wg sync.WaitGroup
	for range 50 {
		wg.Go(func() {
			_, err := o.cli.Put(ctx, "busy/key", strings.Repeat("secret", 1000))
			require.NoError(t, err)
		})
	}
	wg.Wait()
	resp, err := o.admin.Requests(ctx, &kvdpb.RequestsRequest{})
	require.NoError(t, err)
	require.Empty(t, resp.Silent)
	var found *kvdpb.SlowRequest
	for _, s := range resp.Slowest {
		require.NotContains(t, s.String(), "secret")
		if string(s.Key) == "busy/key" && len(s.Parts) > 0 {
			found = s
			break
		}
	}
	require.NotNil(t, found, "%v", resp.Slowest)
	require.Equal(t, "Put", found.Method)
	require.Equal(t, o.Members[0].Name, found.GatewayMemberName)
	require.NotEmpty(t, found.OwnerMemberName)
	require.Positive(t, found.Revision)
	require.Contains(t, found.Client, "127.0.0.1:")
	sum := 0.0
	for _, p := range found.Parts {
		require.GreaterOrEqual(t, p.Seconds, 0.0)
		sum += p.Seconds
	}
	require.InEpsilon(t, found.Seconds, sum, 0.05)
	require.Contains(t, o.run(t, "slow"), "busy/key")

	watching, err := o.Client(o.Members[1])
	require.NoError(t, err)
	defer watching.Close()
	for i := range 3 {
		events := watching.Watch(ctx, fmt.Sprintf("dir%d/", i), clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		require.True(t, (<-events).Created)
	}
	watches, err := o.admin.Watches(ctx, &kvdpb.WatchesRequest{Limit: 2})
	require.NoError(t, err)
	require.EqualValues(t, 3, watches.Total)
	require.Len(t, watches.Watches, 2)
	require.Equal(t, o.Members[1].Name, watches.Watches[0].MemberName)
	require.Contains(t, string(watches.Watches[0].Key), "dir")
	require.Contains(t, o.run(t, "slow", "--watches"), "dir2/ …")

	for _, ttl := range []int64{2000, 1000} {
		lease, err := o.cli.Grant(ctx, ttl)
		require.NoError(t, err)
		for i := range 5 {
			_, err = o.cli.Put(ctx, fmt.Sprintf("%c/leased%d", "z"[0]-byte(i)*5, ttl), "", clientv3.WithLease(lease.ID))
			require.NoError(t, err)
		}
	}
	leases, err := o.admin.Leases(ctx, &kvdpb.LeasesRequest{Keys: true})
	require.NoError(t, err)
	require.EqualValues(t, 2, leases.Total)
	require.EqualValues(t, 1000, leases.Leases[0].TtlSeconds)
	require.InDelta(t, 1000, leases.Leases[0].LeftSeconds, 60)
	require.EqualValues(t, 5, leases.Leases[0].KeyCount)
	require.Len(t, leases.Leases[0].Keys, 5)
	require.Contains(t, o.run(t, "lease", "status"), "(2 more)")

	for _, args := range [][]string{{"user", "add", "root:root"}, {"user", "grant-role", "root", "root"}, {"user", "add", "few:few"}, {"auth", "enable"}} {
		o.run(t, args...)
	}
	few, root := o.as(t, "few"), o.as(t, "root")
	_, err = few.Requests(ctx, &kvdpb.RequestsRequest{})
	require.Equal(t, codes.PermissionDenied, status.Code(err), err)
	_, err = few.Watches(ctx, &kvdpb.WatchesRequest{})
	require.Equal(t, codes.PermissionDenied, status.Code(err), err)
	_, err = few.Leases(ctx, &kvdpb.LeasesRequest{})
	require.Equal(t, codes.PermissionDenied, status.Code(err), err)
	_, err = few.Heat(ctx, &kvdpb.HeatRequest{})
	require.Equal(t, codes.PermissionDenied, status.Code(err), err)
	require.Eventually(t, func() bool {
		o.run(t, "--user=root:root", "put", "a", "b")
		resp, err = root.Requests(ctx, &kvdpb.RequestsRequest{})
		return err == nil && len(resp.BusiestUsers) == 1 && resp.BusiestUsers[0].User == "root"
	}, testcluster.Timeout, 100*time.Millisecond)
}
