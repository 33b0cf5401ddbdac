package insight

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestDiskUsageReportCoversAllShardsEvenWithMemberDown checks that disk usage includes shards
// without a replica on the queried member, and members that are down.
func TestDiskUsageReportCoversAllShardsEvenWithMemberDown(t *testing.T) {
	o := start(t, cluster.Options{Members: 5, Args: []string{"--unsafe-no-fsync", "--initial-split-keys=/registry/pods/ns1/pod050,/registry/pods/ns3/,h"}})
	testcluster.SetReplicas(t, o.Cluster, 3)
	o.fill(t)
	ctx := t.Context()
	for range 20 {
		_, err := o.cli.Put(ctx, "/registry/leases/kube-system/one", string(make([]byte, 1000)))
		require.NoError(t, err)
	}
	check := func(t require.TestingT, resp *kvdpb.SpaceResponse) {
		require.False(t, resp.Estimated)
		require.Zero(t, resp.MissingShards)
		require.EqualValues(t, 606, resp.Total.Keys)
		require.Equal(t, "/registry/pods/", string(resp.Prefixes[0].Prefix))
		require.EqualValues(t, 600, resp.Prefixes[0].Keys)
		require.Zero(t, resp.Prefixes[0].HistoryBytes)
		require.Equal(t, "leases", resp.Kinds[1].Kind)
		require.EqualValues(t, 1, resp.Kinds[1].Keys)
		require.EqualValues(t, 19, resp.Kinds[1].HistoryVersions)
		require.Greater(t, resp.Kinds[1].HistoryBytes, int64(19_000))
		require.Positive(t, resp.DiskBytes)
	}
	// soon retries a check, because members report the data that they have applied, which may lag
	// behind the shard owners.
	soon := func(look func(c *assert.CollectT)) {
		t.Helper()
		require.EventuallyWithT(t, look, testcluster.Timeout, 10*time.Millisecond)
	}
	soon(func(c *assert.CollectT) {
		resp, err := o.admin.Space(ctx, &kvdpb.SpaceRequest{})
		require.NoError(c, err)
		check(c, resp)
		require.Empty(c, resp.Silent)
	})
	resp, err := o.admin.Space(ctx, &kvdpb.SpaceRequest{Prefix: []byte("/registry/pods/"), Limit: 2})
	require.NoError(t, err)
	require.Len(t, resp.Prefixes, 2)
	require.EqualValues(t, 100, resp.Prefixes[0].Keys)
	_, err = o.admin.Space(ctx, &kvdpb.SpaceRequest{Limit: 1001})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
	soon(func(c *assert.CollectT) { require.Contains(c, o.run(t, "space"), "606 keys, ") })

	require.NoError(t, o.Members[1].Kill())
	soon(func(c *assert.CollectT) {
		resp, err := o.admin.Space(ctx, &kvdpb.SpaceRequest{})
		require.NoError(c, err)
		check(c, resp)
	})

	for _, args := range [][]string{
		{"user", "add", "root:root"}, {"user", "grant-role", "root", "root"}, {"user", "add", "few:few"}, {"role", "add", "few"},
		{"role", "grant-permission", "few", "read", "/registry/pods/ns1/", "--prefix"}, {"user", "grant-role", "few", "few"}, {"auth", "enable"},
	} {
		o.run(t, args...)
	}
	few := o.as(t, "few")
	resp, err = few.Space(ctx, &kvdpb.SpaceRequest{Prefix: []byte("/registry/pods/ns1/")})
	require.NoError(t, err)
	require.EqualValues(t, 100, resp.Total.Keys)
	for _, prefix := range []string{"", "/registry/pods/ns"} {
		_, err = few.Space(ctx, &kvdpb.SpaceRequest{Prefix: []byte(prefix)})
		require.Equal(t, codes.PermissionDenied, status.Code(err), err)
	}
	_, err = o.as(t, "root").Space(ctx, &kvdpb.SpaceRequest{})
	require.NoError(t, err)
}
