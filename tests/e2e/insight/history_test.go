package insight

import (
	"errors"
	"io"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestCompactedKeysRemainReadableThroughHistoryService checks that deleted and compacted keys can
// still be read from history on all shards, while etcd's API reports the compaction as usual.
func TestCompactedKeysRemainReadableThroughHistoryService(t *testing.T) {
	o := start(t, cluster.Options{Members: 3, Args: []string{"--unsafe-no-fsync", "--initial-split-keys=/apps/m"}})
	ctx := t.Context()
	history := kvdpb.NewHistoryClient(o.cli.ActiveConnection())
	require.Eventually(t, func() bool { // history starts shortly after the cluster
		resp, err := o.admin.Status(ctx, &kvdpb.StatusRequest{})
		return err == nil && resp.HistoryFrom != nil
	}, testcluster.Timeout, 50*time.Millisecond)
	_, err := o.cli.Put(ctx, "/apps/a", "1")
	require.NoError(t, err)
	_, err = o.cli.Put(ctx, "/apps/a", "2")
	require.NoError(t, err)
	put, err := o.cli.Put(ctx, "/apps/z", "3")
	require.NoError(t, err)
	good := put.Header.Revision
	var before time.Time
	require.Eventually(t, func() bool {
		before = time.Now().Truncate(time.Second)
		resp, err := history.Resolve(ctx, &kvdpb.HistoryResolveRequest{Moment: &kvdpb.HistoryResolveRequest_UnixMillis{UnixMillis: before.UnixMilli()}})
		return err == nil && len(resp.Moments) == 1 && resp.Moments[0].Revision == good
	}, testcluster.Timeout, 50*time.Millisecond)

	gone, err := o.cli.Delete(ctx, "/apps/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.EqualValues(t, 2, gone.Deleted)
	_, err = o.cli.Compact(ctx, gone.Header.Revision)
	require.NoError(t, err)
	for _, m := range o.Members {
		cli, err := o.Client(m)
		require.NoError(t, err)
		for _, opts := range [][]clientv3.OpOption{{}, {clientv3.WithPrefix()}, {clientv3.WithSerializable(), clientv3.WithPrefix()}} {
			require.Eventually(t, func() bool { // a serializable read may be stale
				_, err := cli.Get(ctx, "/apps/", append(opts, clientv3.WithRev(good))...)
				return errors.Is(err, rpctypes.ErrCompacted)
			}, testcluster.Timeout, 20*time.Millisecond)
		}
		require.NoError(t, cli.Close())
	}

	at := before.Format(time.RFC3339)
	for _, moment := range [][]string{{"--at", at}, {"--rev", strconv.FormatInt(good, 10)}} {
		out := o.run(t, append([]string{"get", "--prefix", "/apps/"}, moment...)...)
		require.Contains(t, out, "/apps/a\n2\n/apps/z\n3\n")
	}
	require.Contains(t, o.run(t, "get", "--prefix", "/apps/", "--at", at, "--order", "DESCEND", "--limit", "1", "-w", "json"), `"more":true,"count":2`)
	require.Regexp(t, `(?s)deleted.*changed +2 .*created +1 `, o.run(t, "history", "/apps/a"))

	var revisions []int64
	for _, op := range []clientv3.Op{
		clientv3.OpPut("/apps/a", "x"), clientv3.OpPut("/apps/z", "x"), clientv3.OpPut("/apps/z", "y"), clientv3.OpDelete("/apps/", clientv3.WithPrefix()),
		clientv3.OpPut("/other", "1"), clientv3.OpPut("/other", "2"), clientv3.OpPut("/other", "3"),
	} {
		resp, err := o.cli.Txn(ctx).Then(op).Commit()
		require.NoError(t, err)
		revisions = append(revisions, resp.Header.Revision)
	}
	deletion := strconv.FormatInt(revisions[3], 10)
	require.Regexp(t, `KEY\n.* `+deletion+` +0 +0 +2 .*/apps/a\n\(more with --before `+deletion+`\)`, o.run(t, "history", "--prefix", "/apps/", "--limit=1"))
	require.Regexp(t, `KEY\n.* 0 +1 +0 .*/apps/z\n.* 1 +0 +0 .*/apps/z\n.* 1 +0 +0 .*/apps/a\n(?s:.*)are compacted and not listed`,
		o.run(t, "history", "--prefix", "/apps/", "--before", deletion))

	o.restrict(t, "/apps/a")
	reader, root := o.connectAs(t, "reader"), o.connectAs(t, "root")
	read := func(cli *clientv3.Client, key string, revision int64) error {
		stream, err := kvdpb.NewHistoryClient(cli.ActiveConnection()).Range(ctx, &kvdpb.HistoryRangeRequest{Key: []byte(key), Revision: revision})
		for err == nil {
			_, err = stream.Recv()
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	}
	require.NoError(t, read(reader, "/apps/a", revisions[0]))
	require.Equal(t, codes.PermissionDenied, status.Code(read(reader, "/apps/z", revisions[0])))

	// Compacted versions need the root role.
	require.NoError(t, read(root, "/apps/a", good))
	require.ErrorContains(t, read(reader, "/apps/a", good), "needs the root role")
	require.Regexp(t, `(?s)changed +2 `, o.run(t, "--user", "root:root", "history", "/apps/a"))
	require.NotContains(t, o.run(t, "--user", "reader:reader", "history", "/apps/a"), "changed")
	retained := reqctx.RequestRetained(ctx)
	require.NotEmpty(t, (<-root.Watch(retained, "/apps/a", clientv3.WithRev(2))).Events)
	refused := <-reader.Watch(retained, "/apps/a", clientv3.WithRev(2))
	require.ErrorIs(t, refused.Err(), rpctypes.ErrCompacted)

	last, err := root.Put(ctx, "/apps/a", "4")
	require.NoError(t, err)
	_, err = root.Compact(ctx, last.Header.Revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	require.Equal(t, codes.OutOfRange, status.Code(read(root, "/apps/a", good)), "that data is gone")
}

// restrict enables authentication with root, and reader who may read one key. Each password is the
// user's name.
func (o *fixture) restrict(t *testing.T, key string) {
	t.Helper()
	testcluster.EnableAuth(t, o.cli, "root", testcluster.User{Name: "reader", Password: "reader", Role: "reader", Read: [2]string{key}})
}
