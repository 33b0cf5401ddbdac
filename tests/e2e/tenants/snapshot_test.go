package tenants

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

func TestDirectoryOfSnapshotsRestoresTenantsAndEndsOldWatches(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{TenantPorts: 2})
	m, directory := h.Members[0], t.TempDir()
	h.run("tenant create a")
	h.run("put k host")
	h.run("--tenant a put k tenant")
	file := filepath.Join(t.TempDir(), "host.db")
	h.fails("snapshot save "+file, "--tenants=false")
	h.run("snapshot save --tenants=false " + file)
	for range 2 {
		h.run("snapshot save --keep 1 " + directory)
	}
	saved, err := filepath.Glob(filepath.Join(directory, "*"))
	require.NoError(t, err)
	require.Len(t, saved, 2)
	ofTenant, err := filepath.Glob(filepath.Join(directory, "*-a.db"))
	require.NoError(t, err)

	requireCompacted := func(client *clientv3.Client, seen int64) {
		t.Helper()
		h.put(client, "k", "new")
		resumed := <-client.Watch(h.ctx, "k", clientv3.WithRev(seen+1))
		require.ErrorIs(t, resumed.Err(), rpctypes.ErrCompacted)
	}
	// The second round restores the same files again, after clients have used the first result.
	for range 2 {
		seen, seenInTenant := h.put(testcluster.Client(t, h.Cluster), "k", "lost"), h.put(h.client("a", nil), "k", "lost")
		require.NoError(t, m.Kill())
		require.NoError(t, os.RemoveAll(m.DataDir))
		h.run("snapshot restore " + directory + " --name " + m.Name + " --data-dir " + m.DataDir +
			" --initial-cluster " + m.Name + "=" + m.PeerURL + " --initial-advertise-peer-urls " + m.PeerURL)
		require.NoError(t, m.Restart(h.ctx))
		testcluster.AwaitNewestLevel(t, h.Cluster)
		h.run("tenant create a --from " + ofTenant[0])
		host, tenant := testcluster.Client(t, h.Cluster), h.client("a", nil)
		require.Equal(t, "host", h.value(host, "k"))
		require.Equal(t, "tenant", h.value(tenant, "k"))
		requireCompacted(host, seen)
		requireCompacted(tenant, seenInTenant)
	}

	// A single member's directory may be an old copy too.
	seen, seenInTenant := h.put(testcluster.Client(t, h.Cluster), "k", "kept"), h.put(h.client("a", nil), "k", "kept")
	require.NoError(t, m.Kill())
	m.SetArgs("--force-new-cluster")
	require.NoError(t, m.Restart(h.ctx))
	requireCompacted(testcluster.Client(t, h.Cluster), seen+10_000)
	requireCompacted(h.client("a", nil), seenInTenant+10_000)
}
