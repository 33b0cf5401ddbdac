package status

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestFullDiskStopsWritesOnlyWithoutAQuorumWithSpace gives one of three members a small disk, and
// writes more than fits on it.
func TestFullDiskStopsWritesOnlyWithoutAQuorumWithSpace(t *testing.T) {
	t.Parallel()
	disk := t.TempDir()
	if err := unix.Mount("tmpfs", disk, "tmpfs", 0, "size=128m"); err != nil {
		t.Skipf("no file system can be mounted here: %v", err)
	}
	t.Cleanup(func() { assert.NoError(t, unix.Unmount(disk, 0)) })
	p := &fixture{kvctl: testcluster.Kvctl.Path(t), Cluster: testcluster.New(t, cluster.Options{
		Members: 3, Args: []string{"--unsafe-no-fsync", "--snapshot-count=10", "--snapshot-catchup-entries=5"},
	})}
	full, other := p.Members[0], p.Members[1]
	full.SetArgs("--data-dir=" + filepath.Join(disk, "data"))
	require.NoError(t, p.StartAll(testcluster.Context(t)))
	testcluster.AwaitNewestLevel(t, p.Cluster)
	p.waitForStatus(t, 0, "MB more fits")
	cli, err := p.Client(full)
	require.NoError(t, err)
	defer cli.Close()
	events := cli.Watch(t.Context(), "k/", clientv3.WithPrefix(), clientv3.WithRev(1))

	filler := filepath.Join(disk, "filler")
	require.ErrorIs(t, os.WriteFile(filler, make([]byte, 128<<20), 0o600), unix.ENOSPC)
	p.waitForStatus(t, 1, "the disk of "+full.Name+" is full", "df -h ", "survives 0 member failures", "reads can fail")
	testcluster.Eventually(t, func(ctx context.Context) error {
		if err := full.Health(ctx); err == nil || !strings.Contains(err.Error(), "disk is full") {
			return fmt.Errorf("the health check returned %v", err)
		}
		return nil
	})
	const keys = 60
	value := make([]byte, 100_000)
	for i := range keys {
		_, _ = rand.Read(value)
		put, err := cli.Put(testcluster.Context(t), fmt.Sprint("k/", i), string(value))
		require.NoError(t, err)
		select {
		case got := <-events:
			require.Len(t, got.Events, 1)
			require.Equal(t, put.Header.Revision, got.Events[0].Kv.ModRevision)
		case <-testcluster.Context(t).Done():
			t.Fatal("the full member's watch misses an event")
		}
	}
	got, err := cli.Get(testcluster.Context(t), "k/", clientv3.WithPrefix(), clientv3.WithCountOnly(), clientv3.WithSerializable())
	require.NoError(t, err)
	require.EqualValues(t, keys, got.Count)
	out, code := p.run(t, p.Members, "member", "safe-to-stop", other.Name)
	require.Equal(t, 1, code, out)
	require.Contains(t, out, "has a full disk")
	require.NotContains(t, full.Log(), "raised the alarm")

	// The shard now needs the full member, which has no space for the writes that it has missed.
	require.NoError(t, other.Kill())
	p.waitForStatus(t, 1, "alarm NOSPACE of "+full.Name+": writes are rejected, because its disk is nearly full")
	_, err = cli.Put(testcluster.Context(t), "k/0", "v")
	require.ErrorIs(t, err, rpctypes.ErrNoSpace)
	testcluster.Eventually(t, func(ctx context.Context) error {
		_, err := cli.Delete(ctx, "k/1", clientv3.WithFromKey())
		return err
	})
	got, err = cli.Get(testcluster.Context(t), "k/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Len(t, got.Kvs, 1)
	_, err = cli.Compact(testcluster.Context(t), got.Header.Revision)
	require.NoError(t, err)

	require.NoError(t, other.Start())
	p.acceptsWrites(t, full)
	require.NoError(t, os.Remove(filler))
	p.waitHealthy(t)
}
