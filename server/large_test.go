package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// startAtLevel starts a cluster of n members, waits until it reaches the given compatibility level,
// and splits it at the given keys.
func startAtLevel(t *testing.T, n int, level version.Level, splits ...string) *testCluster {
	c := newCluster(t, n)
	all := make([]int, n)
	for i := range all {
		all[i] = i
	}
	c.startWith(t, func(cfg *config.Config) { cfg.RaiseTo = level }, all...)
	t.Cleanup(func() { c.stop(all...) })
	for _, m := range c.members {
		require.Eventually(t, func() bool { return m.cluster.Level() == level }, time.Minute, 10*time.Millisecond)
	}
	admin := kvdpb.NewShardAdminClient(c.client(t, 0).ActiveConnection())
	for _, key := range splits {
		_, err := admin.Split(t.Context(), &kvdpb.ShardSplitRequest{Key: []byte(key)})
		require.NoError(t, err)
	}
	return c
}

// putKeys puts n keys of the given length below a prefix, and returns them in order.
func putKeys(t *testing.T, cli *clientv3.Client, prefix string, n, length int, lease clientv3.LeaseID) (keys []string) {
	var ops []clientv3.Op
	for i := range n {
		key := fmt.Sprintf("%s%06d", prefix, i)
		key += strings.Repeat("x", max(0, length-len(key)))
		keys, ops = append(keys, key), append(ops, clientv3.OpPut(key, "v", clientv3.WithLease(lease)))
		if len(ops) == 100 || len(ops)*length >= 1<<20 || i == n-1 {
			_, err := cli.Txn(t.Context()).Then(ops...).Commit()
			require.NoError(t, err)
			ops = nil
		}
	}
	return keys
}

// requireDeleted checks that a watch from the given revision delivers the deletion of exactly the
// given keys, in one response.
func requireDeleted(t *testing.T, cli *clientv3.Client, revision int64, keys []string) {
	t.Helper()
	w := clientv3.NewWatcher(cli)
	defer func() { _ = w.Close() }()
	resp := <-w.Watch(t.Context(), "", clientv3.WithPrefix(), clientv3.WithRev(revision), clientv3.WithPrevKV())
	require.NoError(t, resp.Err())
	require.GreaterOrEqual(t, len(resp.Events), len(keys))
	for i, e := range resp.Events {
		if i >= len(keys) {
			require.Greater(t, e.Kv.ModRevision, revision)
		} else if e.Type != mvccpb.Event_DELETE || e.Kv.ModRevision != revision || string(e.Kv.Key) != keys[i] || e.PrevKv == nil {
			t.Fatalf("event %d is %v of %.20q at revision %d", i, e.Type, e.Kv.Key, e.Kv.ModRevision)
		}
	}
}

func countKeys(t *testing.T, cli *clientv3.Client, prefix string) int {
	resp, err := cli.Get(t.Context(), prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(t, err)
	return int(resp.Count)
}

// Large range deletes and lease revocations are written to the Raft log in a compact bulk form.
// Clients must see no difference from ordinary deletes: in one shard and across shards, in watches,
// and after a restart.
func TestLargeDeletesBehaveLikeOrdinaryDeletes(t *testing.T) {
	t.Parallel()
	const n, length = 500, 10_000
	c := startAtLevel(t, 1, version.Oldest, "b/000460", "d/000300")
	cli, ctx := c.client(t, 0), t.Context()
	leases := make([]clientv3.LeaseID, 2)
	for i := range leases {
		l, err := cli.Grant(ctx, 600)
		require.NoError(t, err)
		leases[i] = l.ID
	}
	deleted := map[int64][]string{}
	for _, prefix := range []string{"a/", "b/"} {
		keys := putKeys(t, cli, prefix, n, length, leases[0])
		resp, err := cli.Txn(ctx).Then(
			clientv3.OpDelete(prefix, clientv3.WithPrefix(), clientv3.WithPrevKV()),
			clientv3.OpGet(prefix, clientv3.WithPrefix()),
		).Commit()
		require.NoError(t, err)
		require.EqualValues(t, n, resp.Responses[0].GetResponseDeleteRange().Deleted)
		require.Len(t, resp.Responses[0].GetResponseDeleteRange().PrevKvs, n)
		require.Zero(t, resp.Responses[1].GetResponseRange().Count)
		deleted[resp.Header.Revision] = keys

		// Recreate a deleted key. After a bulk delete, the shard's owner has not cached the key's
		// deleted version.
		put, err := cli.Txn(ctx).Then(clientv3.OpPut(keys[n-1], "again"), clientv3.OpGet(keys[n-1])).Commit()
		require.NoError(t, err)
		require.Equal(t, resp.Header.Revision+1, put.Header.Revision)
		require.EqualValues(t, 1, put.Responses[1].GetResponseRange().Kvs[0].Version)
	}
	left, err := cli.TimeToLive(ctx, leases[0], clientv3.WithAttachedKeys())
	require.NoError(t, err)
	require.Empty(t, left.Keys)

	keys := putKeys(t, cli, "d/", n, length, leases[1])
	putKeys(t, cli, "d/", n, 0, leases[0])
	revoked, err := cli.Revoke(ctx, leases[1])
	require.NoError(t, err)
	deleted[revoked.Header.Revision] = keys
	require.Equal(t, n, countKeys(t, cli, "d/"), "the keys of the other lease stay")

	check := func(cli *clientv3.Client) {
		for revision, keys := range deleted {
			requireDeleted(t, cli, revision, keys)
		}
		require.Equal(t, n+2, countKeys(t, cli, ""))
	}
	check(cli)
	c.stop(0)
	c.start(t, 0)
	check(c.client(t, 0))
}

// A member that does not own the shard evaluates transactions with large responses itself.
func TestEveryMemberServesTxnsWithLargeResponses(t *testing.T) {
	t.Parallel()
	c := startAtLevel(t, 2, version.Oldest)
	value := strings.Repeat("v", 1<<20)
	for member := range 2 {
		cli := c.client(t, member)
		var gets []clientv3.Op
		for i := range 4 {
			_, err := cli.Put(t.Context(), fmt.Sprint("k", i), value)
			require.NoError(t, err)
			gets = append(gets, clientv3.OpGet(fmt.Sprint("k", i)))
		}
		for _, ops := range [][]clientv3.Op{gets, append(gets, clientv3.OpPut("other", ""))} {
			resp, err := cli.Txn(t.Context()).Then(ops...).Commit()
			require.NoError(t, err)
			for _, r := range resp.Responses[:len(gets)] {
				require.Len(t, r.GetResponseRange().Kvs[0].Value, len(value))
			}
		}
		deleted, err := cli.Delete(t.Context(), "k", clientv3.WithPrefix(), clientv3.WithPrevKV())
		require.NoError(t, err)
		require.Len(t, deleted.PrevKvs, len(gets))
		require.EqualValues(t, 1+6*(member+1), deleted.Header.Revision, "no write was applied twice")
	}
}
