package server

import (
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/version"
)

// A cross-shard transaction that uses parallel commit is acknowledged before the shards have
// applied it. Requests that follow immediately must still see its writes.
func TestCrossShardTxnIsVisibleRightAfterParallelCommit(t *testing.T) {
	t.Parallel()
	c := startAtLevel(t, 1, version.Oldest, "m")
	cli, ctx, keys := c.client(t, 0), t.Context(), []string{"a", "z"}
	var value string
	var revision int64
	// The test needs a commit whose decision reaches the shards late. After a request has had to
	// wait for a commit, the next few decisions are sent without delay, so commit several times to
	// get a delayed one.
	commit := func(opts ...clientv3.OpOption) {
		for range 4 {
			value = fmt.Sprint("after ", revision)
			resp, err := cli.Txn(ctx).Then(clientv3.OpPut(keys[0]+value, value, opts...), clientv3.OpPut(keys[1]+value, value, opts...)).Commit()
			require.NoError(t, err)
			require.True(t, revision == 0 || resp.Header.Revision == revision+1, "revisions are dense")
			revision = resp.Header.Revision
		}
	}
	requireWritten := func(key string, opts ...clientv3.OpOption) {
		t.Helper()
		resp, err := cli.Get(ctx, key+value, opts...)
		require.NoError(t, err)
		require.Len(t, resp.Kvs, 1)
		require.Equal(t, revision, resp.Kvs[0].ModRevision)
	}
	for _, key := range keys {
		commit()
		requireWritten(key, clientv3.WithSerializable())
		commit()
		requireWritten(key, clientv3.WithSerializable(), clientv3.WithPrefix())
		commit()
		requireWritten(key, clientv3.WithRev(revision))
	}

	commit()
	watcher := clientv3.NewWatcher(cli)
	events := <-watcher.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision))
	require.NoError(t, watcher.Close())
	require.Len(t, events.Events, 2)

	maintenance := pb.NewMaintenanceClient(cli.ActiveConnection())
	hash := func() uint32 {
		resp, err := maintenance.HashKV(ctx, &pb.HashKVRequest{Revision: revision})
		require.NoError(t, err)
		return resp.Hash
	}
	commit()
	early := hash()
	requireWritten("a")
	requireWritten("z")
	require.Equal(t, hash(), early)

	commit()
	stream, err := maintenance.Snapshot(ctx, &pb.SnapshotRequest{})
	require.NoError(t, err)
	var file []byte
	for chunk, err := stream.Recv(); err != io.EOF; chunk, err = stream.Recv() {
		require.NoError(t, err)
		file = append(file, chunk.Blob...)
	}
	require.Contains(t, string(file), "a"+value)
	require.Contains(t, string(file), "z"+value)

	commit()
	_, err = cli.Compact(ctx, revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	requireWritten("a", clientv3.WithRev(revision))
	requireWritten("z", clientv3.WithRev(revision))

	lease, err := cli.Grant(ctx, 3600)
	require.NoError(t, err)
	commit(clientv3.WithLease(lease.ID))
	ttl, err := cli.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	require.NoError(t, err)
	require.Len(t, ttl.Keys, 8)
	before := countKeys(t, cli, "")
	commit(clientv3.WithLease(lease.ID))
	_, err = cli.Revoke(ctx, lease.ID)
	require.NoError(t, err)
	require.Equal(t, before-8, countKeys(t, cli, ""))
	revision++

	commit()
	c.stop(0)
	c.startWith(t, func(cfg *config.Config) { cfg.RaiseTo = version.Oldest }, 0)
	cli = c.client(t, 0)
	requireWritten("a")
	requireWritten("z")
	commit()
}
