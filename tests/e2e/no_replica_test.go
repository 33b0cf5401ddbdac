package e2e

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestEtcdAPIWorksThroughMemberWithoutReplicas runs the etcd API tests (surfaceTests) through a
// member that holds no replica. Each shard has a single replica, and all replicas are on one of the
// three members.
func TestEtcdAPIWorksThroughMemberWithoutReplicas(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 3, Args: noFsync("--watch-progress-notify-interval=1s")})
	c := e.cluster
	kvctl := func(t *testing.T, format string, args ...any) {
		out, err := e.kvctl(t, strings.Fields(fmt.Sprintf(format, args...))...)
		require.NoError(t, err, out)
	}
	kvctl(t, "cluster settings set balance-replicas off")
	kvctl(t, "cluster settings set replicas 1")
	owner := e.settledShards(t)[0].Voters()[0]
	holder := slices.IndexFunc(c.Members, func(m *cluster.Member) bool { return m.Name == owner })
	empty, partial := (holder+1)%3, (holder+2)%3
	e.connect(t, c.Client)
	e.cli = e.pinned[empty]
	e.surface(t)

	t.Run("MembersAgree", func(t *testing.T) {
		e.split(t, "z")
		shards := e.settledShards(t)
		for _, s := range shards {
			require.Equal(t, []string{owner}, s.Voters())
		}
		kvctl(t, "shard move %v %s %s", shards[len(shards)-1].ID, owner, c.Members[partial].Name)
		for i, key := range []string{"a", "z", "b"} {
			revision := e.put(t, key, "value")
			for member := range c.Members {
				e.checkRevision(t, member, revision)
			}
			_, err := e.pinned[i].Compact(testcluster.Context(t), revision, clientv3.WithCompactPhysical())
			require.NoError(t, err)
		}
		testcluster.Eventually(t, e.sameIndexAndKeys)
	})
	t.Run("DatabaseSize", func(t *testing.T) {
		value := make([]byte, 1<<20)
		rand.Read(value)
		for i := range 4 {
			e.put(t, fmt.Sprint("large", i), string(value))
		}
		_, err := e.cli.Defragment(testcluster.Context(t), c.Members[holder].ClientURL)
		require.NoError(t, err)
		status, err := e.cli.Status(testcluster.Context(t), c.Members[empty].ClientURL)
		require.NoError(t, err)
		require.GreaterOrEqual(t, status.DbSizeInUse, int64(4*len(value)))
		require.GreaterOrEqual(t, status.DbSize, status.DbSizeInUse)
	})
	t.Run("WithoutQuorum", func(t *testing.T) {
		revision := e.put(t, "a", "last")
		e.checkRevision(t, empty, revision)
		require.NoError(t, c.Members[holder].Kill())
		require.NoError(t, c.Members[partial].Kill())
		status, err := e.cli.Status(testcluster.Context(t), c.Members[empty].ClientURL)
		require.NoError(t, err)
		require.Equal(t, revision, status.Header.Revision)
		for _, path := range []string{"/livez", "/readyz/serializable_read", "/health?serializable=true", "/metrics"} {
			code, body, err := probe.Get(testcluster.Context(t), http.DefaultClient, c.Members[empty].ClientURL+path)
			require.NoError(t, err)
			require.Equal(t, http.StatusOK, code, "%s: %s", path, body)
		}
	})
}

// settledShards waits until every shard has exactly one replica.
func (e *env) settledShards(t *testing.T) (shards []cluster.Shard) {
	testcluster.Eventually(t, func(ctx context.Context) (err error) {
		if shards, err = e.cluster.Shards(ctx, binaries.kvctl); err != nil {
			return err
		}
		return probe.Settled(shards, 1)
	})
	return shards
}

// checkRevision checks the revision that a member reports in responses that read no key. As in
// etcd, the member may lag briefly.
func (e *env) checkRevision(t *testing.T, member int, want int64) {
	t.Helper()
	ctx, cli, m := testcluster.Context(t), e.pinned[member], e.cluster.Members[member]
	testcluster.Eventually(t, func(ctx context.Context) error {
		status, err := cli.Status(ctx, m.ClientURL)
		if err == nil && status.Header.Revision != want {
			err = fmt.Errorf("%s reports revision %d, want %d", m.Name, status.Header.Revision, want)
		}
		return err
	})
	alarms, err := cli.AlarmList(ctx)
	require.NoError(t, err)
	require.Equal(t, want, alarms.Header.Revision)
	users, err := cli.UserList(ctx)
	require.NoError(t, err)
	require.Equal(t, want, users.Header.Revision)
	require.EqualValues(t, want, testcluster.Metric(t, "etcd_debugging_mvcc_current_revision", m))
}

// sameIndexAndKeys checks that all members report the same Raft index and the true number of keys.
func (e *env) sameIndexAndKeys(ctx context.Context) error {
	all, err := e.cli.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithCountOnly(), clientv3.WithSerializable())
	if err != nil {
		return err
	}
	var indexes []uint64
	for _, m := range e.cluster.Members {
		if keys, err := probe.Metric(ctx, "etcd_debugging_mvcc_keys_total", m); err != nil || int64(keys) != all.Count {
			return fmt.Errorf("%s reports %v keys, want %d (error: %v)", m.Name, keys, all.Count, err)
		}
		status, err := e.cli.Status(ctx, m.ClientURL)
		if err != nil {
			return err
		}
		indexes = append(indexes, status.RaftAppliedIndex)
	}
	if slices.Min(indexes) != slices.Max(indexes) {
		return fmt.Errorf("the members report the Raft indexes %v", indexes)
	}
	return nil
}
