package insight

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// names returns the names of the nodes in a key tree listing, in order, and the key count of each
// node.
func names(resp *kvdpb.TreeResponse) (all []string, keys []int64) {
	for _, n := range resp.Nodes {
		all, keys = append(all, string(n.Name)), append(keys, n.Keys)
	}
	return all, keys
}

// TestKeyTreeCoversAllShardsAndHidesKeysTheUserMayNotRead checks that listings include shards
// without a replica on the queried member, and only keys that the user may read.
func TestKeyTreeCoversAllShardsAndHidesKeysTheUserMayNotRead(t *testing.T) {
	o := start(t, cluster.Options{Members: 5, Args: []string{
		"--unsafe-no-fsync", "--initial-split-keys=/registry/pods/ns1/pod050,/registry/pods/ns3/,/registry/pods/ns4/pod,h",
	}})
	testcluster.SetReplicas(t, o.Cluster, 3)
	o.fill(t)
	ctx := t.Context()
	resp, err := o.admin.Tree(ctx, &kvdpb.TreeRequest{})
	require.NoError(t, err)
	got, keys := names(resp)
	require.Equal(t, []string{"\x00\x1b[31m", "/registry/", "hello", "\xff\xff"}, got)
	require.Equal(t, []int64{1, 602, 1, 1}, keys)
	require.Empty(t, resp.Gaps)
	require.Empty(t, resp.Next)
	first := resp.Revision

	_, err = o.cli.Put(ctx, "/registry/pods/ns9/late", "")
	require.NoError(t, err)
	req := &kvdpb.TreeRequest{Prefix: []byte("/registry/pods/"), Revision: first, Limit: 4}
	var all []string
	for page := range 3 {
		resp, err = o.admin.Tree(ctx, req)
		require.NoError(t, err)
		got, keys = names(resp)
		all = append(all, got...)
		for _, n := range keys {
			require.EqualValues(t, 100, n)
		}
		require.Less(t, page, 2)
		req.From = resp.Next
		if len(resp.Next) == 0 {
			break
		}
	}
	require.Equal(t, []string{"ns0/", "ns1/", "ns2/", "ns3/", "ns4/", "ns5/"}, all)

	resp, err = o.admin.Tree(ctx, &kvdpb.TreeRequest{Prefix: []byte("/registry/pods/ns1/"), Limit: 1000})
	require.NoError(t, err)
	require.Len(t, resp.Nodes, 100)
	require.True(t, resp.Nodes[0].Key)
	require.EqualValues(t, 10, resp.Nodes[0].ValueBytes)
	require.EqualValues(t, 1, resp.Nodes[0].Version)

	for _, bad := range []*kvdpb.TreeRequest{{Limit: 1001}, {Revision: -1}, {Separator: make([]byte, 65)}} {
		_, err = o.admin.Tree(ctx, bad)
		require.Equal(t, codes.InvalidArgument, status.Code(err), err)
	}
	_, err = o.admin.Tree(ctx, &kvdpb.TreeRequest{Revision: first + 1000})
	require.Equal(t, codes.OutOfRange, status.Code(err), err)

	screen := o.run(t, "tree")
	require.Contains(t, screen, `"\x00\x1b[31m"`)
	require.Contains(t, screen, "603   ")
	require.Contains(t, o.run(t, "tree", "/registry/pods/", "--limit=2"), "--from /registry/pods/ns10")
	require.Contains(t, o.run(t, "tree", "nothing/"), "(no keys)")

	for _, args := range [][]string{
		{"user", "add", "root:root"}, {"user", "grant-role", "root", "root"}, {"user", "add", "few:few"}, {"user", "add", "none:none"},
		{"role", "add", "few"}, {"role", "grant-permission", "few", "read", "/registry/pods/ns1/pod02", "/registry/pods/ns1/pod06"},
		{"role", "grant-permission", "few", "read", "hello"}, {"role", "grant-permission", "few", "write", "/registry/nodes/", "--prefix"},
		{"user", "grant-role", "few", "few"}, {"auth", "enable"},
	} {
		o.run(t, args...)
	}
	few := o.as(t, "few")
	resp, err = few.Tree(ctx, &kvdpb.TreeRequest{})
	require.NoError(t, err)
	got, keys = names(resp)
	require.Equal(t, []string{"/registry/", "hello"}, got)
	require.Equal(t, []int64{40, 1}, keys)
	_, err = few.Tree(ctx, &kvdpb.TreeRequest{Prefix: []byte("/registry/nodes/")})
	require.Equal(t, codes.PermissionDenied, status.Code(err), err)
	_, err = o.as(t, "none").Tree(ctx, &kvdpb.TreeRequest{})
	require.Equal(t, codes.PermissionDenied, status.Code(err), err)
	_, err = o.admin.Tree(ctx, &kvdpb.TreeRequest{})
	require.Equal(t, codes.InvalidArgument, status.Code(err), "without a user")
	root := o.as(t, "root")
	resp, err = root.Tree(ctx, &kvdpb.TreeRequest{})
	require.NoError(t, err)
	require.Len(t, resp.Nodes, 4)

	// The keys of a shard without quorum are omitted, and the response says so.
	shards, err := o.Shards(ctx, o.kvctl, "--user=root:root")
	require.NoError(t, err)
	var killed []string
	for _, m := range o.Members[1:] {
		if len(killed) < 2 && slices.Contains(shards[1].Voters(), m.Name) {
			require.NoError(t, m.Kill())
			killed = append(killed, m.Name)
		}
	}
	// Each of these namespaces is stored entirely in the shard with the given index.
	shardOf := map[string]int{"ns0/": 0, "ns2/": 1, "ns3/": 2, "ns5/": 3}
	// Retry, because other members can serve a killed owner's shards only after its read leases
	// have expired.
	require.Eventually(t, func() bool {
		resp, err = root.Tree(ctx, &kvdpb.TreeRequest{Prefix: []byte("/registry/pods/")})
		if err != nil {
			return false
		}
		got, _ := names(resp)
		for name, i := range shardOf {
			left := slices.DeleteFunc(shards[i].Voters(), func(m string) bool { return slices.Contains(killed, m) })
			if slices.Contains(got, name) != (len(left) > 1) {
				return false
			}
		}
		return true
	}, testcluster.Timeout, 100*time.Millisecond)
	require.NotEmpty(t, resp.Gaps)
	require.Equal(t, "the shard does not answer", resp.Gaps[0].Why)
	require.Contains(t, o.run(t, "--user=root:root", "tree", "/registry/pods/"), "(not read from ")
}
