package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestMembersJoiningRestoredClusterReceiveAllData restores a single-member cluster and adds two
// members. A restored shard's Raft log starts empty, so the new members must receive the data as a
// Raft snapshot. The test then kills the restored member, and the other two must serve all the
// data.
func TestMembersJoiningRestoredClusterReceiveAllData(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	kvctl := testcluster.Kvctl.Path(t)
	c := testcluster.New(t, cluster.Options{Members: 3})
	const rows, lease = 900, 7
	file := snapshotFile(t, rows, lease)
	all := strings.Split(testcluster.InitialCluster(c.Members...), ",")
	m1 := c.Members[0]
	run(t, kvctl, "snapshot", "restore", file, "--name", m1.Name, "--data-dir", m1.DataDir, "--initial-cluster", all[0],
		"--initial-advertise-peer-urls", m1.PeerURL, "--shard-bytes", "20000", "--bump-revision=0")
	m1.SetArgs("--initial-cluster=" + all[0])
	require.NoError(t, m1.Start())
	require.NoError(t, m1.WaitReady(ctx))
	c1 := testcluster.Client(t, c, m1)
	// Write one more key, so that the new members need a log entry in addition to the restored
	// data.
	put, err := c1.Put(ctx, "after", "1", clientv3.WithLease(lease))
	require.NoError(t, err)
	require.EqualValues(t, rows+2, put.Header.Revision)

	for i := 1; i < 3; i++ {
		m := c.Members[i]
		until(ctx, t, func(ctx context.Context) error {
			_, err := c1.MemberAdd(ctx, []string{m.PeerURL})
			return err
		})
		m.SetArgs("--initial-cluster-state=existing", "--initial-cluster="+strings.Join(all[:i+1], ","))
		require.NoError(t, m.Start())
		require.NoError(t, m.WaitReady(ctx))
	}
	until(ctx, t, func(context.Context) error {
		var shards []struct {
			Replicas []struct {
				Voting bool `json:"voting"`
			} `json:"replicas"`
		}
		list := run(t, kvctl, "--endpoints", m1.ClientURL, "shard", "list", "-w", "json")
		if err := json.Unmarshal([]byte(list), &shards); err != nil {
			return err
		}
		voters := 0
		for _, s := range shards {
			for _, r := range s.Replicas {
				if r.Voting {
					voters++
				}
			}
		}
		if len(shards) < 3 || voters != 3*len(shards) {
			return fmt.Errorf("%d shards have %d voting replicas: %s", len(shards), voters, list)
		}
		return nil
	})
	require.NoError(t, m1.Kill())

	rest := testcluster.Client(t, c, c.Members[1], c.Members[2])
	for _, rev := range []int64{2, rows / 2, rows + 1} {
		var got *clientv3.GetResponse
		until(ctx, t, func(ctx context.Context) (err error) {
			got, err = rest.Get(ctx, "key/", clientv3.WithPrefix(), clientv3.WithRev(rev))
			return err
		})
		require.Len(t, got.Kvs, int(min(rev-1, rows/2)))
	}
	var ttl *clientv3.LeaseTimeToLiveResponse
	until(ctx, t, func(ctx context.Context) (err error) {
		ttl, err = rest.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())
		return err
	})
	require.EqualValues(t, 600, ttl.GrantedTTL)
	require.Len(t, ttl.Keys, 1+rows/2/10)
	until(ctx, t, func(ctx context.Context) error {
		_, err := rest.Revoke(ctx, lease)
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return nil // an earlier try
		}
		return err
	})
	var left *clientv3.GetResponse
	until(ctx, t, func(ctx context.Context) (err error) {
		left, err = rest.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithCountOnly())
		return err
	})
	require.EqualValues(t, rows/2-rows/2/10, left.Count)
}

// until calls try, with 10 seconds per attempt, until it succeeds.
func until(ctx context.Context, t *testing.T, try func(context.Context) error) {
	t.Helper()
	require.NoError(t, probe.Until(ctx, 200*time.Millisecond, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		return try(ctx)
	}))
}

// snapshotFile writes an etcd snapshot file with the given number of puts, starting at revision 2,
// and returns its path. Each key is put twice. Every tenth key is attached to a lease with a TTL of
// 600 s.
func snapshotFile(t *testing.T, rows, lease int64) string {
	t.Helper()
	w, err := etcdfile.Create(filepath.Join(t.TempDir(), "db"))
	require.NoError(t, err)
	for i := range rows {
		kv := etcdfile.KeyValue{Key: fmt.Appendf(nil, "key/%06d", i%(rows/2)), Value: bytes.Repeat([]byte("v"), 100), Mod: i + 2, Create: i + 2, Version: 1}
		if i >= rows/2 {
			kv.Create, kv.Version = kv.Mod-rows/2, 2
		}
		if i%(rows/2)%10 == 0 {
			kv.Lease = lease
		}
		require.NoError(t, w.Row(etcdfile.AppendRevision(nil, etcdfile.Revision{Main: i + 2}), etcdfile.AppendKeyValue(nil, &kv)))
	}
	require.NoError(t, w.Lease(etcdfile.Lease{ID: lease, TTL: 600}))
	require.NoError(t, w.Finish(&etcdfile.Contents{}))
	var out bytes.Buffer
	require.NoError(t, w.WriteTo(t.Context(), &out))
	require.NoError(t, w.Close())
	sum := sha256.Sum256(out.Bytes())
	path := filepath.Join(t.TempDir(), "snapshot")
	require.NoError(t, os.WriteFile(path, append(out.Bytes(), sum[:]...), 0o600))
	return path
}
