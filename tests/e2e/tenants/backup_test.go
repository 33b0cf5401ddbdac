package tenants

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestClusterAndAllTenantsAreRebuiltFromOneBackup backs up a cluster with its tenants, of which one
// has a backup of its own. It restores one tenant in place, and rebuilds everything on an empty
// data directory.
func TestClusterAndAllTenantsAreRebuiltFromOneBackup(t *testing.T) {
	t.Parallel()
	// Create the backup directories before the cluster, so that the test's cleanup removes them
	// only after the member has stopped.
	target, own := "file://"+t.TempDir(), "file://"+t.TempDir()
	h := start(t, cluster.Options{TenantPorts: 3})
	testcluster.AwaitNewestLevel(t, h.Cluster)
	m, file := h.Members[0], filepath.Join(t.TempDir(), "snapshot.db")
	port := m.TenantURL(2)[strings.LastIndexByte(m.TenantURL(2), ':')+1:]
	h.run("tenant create a --writes 1000 --port=" + port)
	h.run("tenant create own")
	h.run("--tenant own backup start " + own)
	require.Contains(t, h.run("backup start "+target+" --keep 7d"), "includes 2 tenants (a, own)")
	h.run("backup status")
	h.run("tenant create later")
	h.put(h.client("a", nil), "k", "v")
	h.run("--tenant a cluster settings set history-seconds 86400")
	h.run("--tenant a limit set batch --prefix /batch/ --writes 10")
	h.run("--tenant a user add alice:secret")
	h.run("--tenant a snapshot save " + file)
	h.run("tenant restore a " + file)
	definitions := h.run("tenant export")
	require.Contains(t, definitions, "86400")

	backedUp := func() {
		for _, name := range []string{"a", "later", "own"} {
			h.until(func(t *assert.CollectT) {
				out, _ := h.try("--tenant " + name + " backup status")
				require.Regexp(t, `(?s)7 days.*Restorable`, out)
			})
		}
	}
	backedUp()
	h.fails("backup rebuild "+target, "not a newly restored one")
	// Take a backup snapshot of each tenant and of the host cluster, which waits until all data is
	// stored. The backup's flush at shutdown is not enough, because it gives up after a few
	// seconds.
	for _, of := range []string{"--tenant a ", "--tenant later ", "--tenant own ", ""} {
		h.run(of + "backup snapshot")
	}
	require.NoError(t, m.Stop(h.ctx))
	require.Contains(t, h.run("backup verify "+target), "Tenant later:")

	h.run("backup restore " + target + " -o " + file)
	restore := "snapshot restore " + file + " --name " + m.Name + " --data-dir " + m.DataDir +
		" --initial-cluster " + m.Name + "=" + m.PeerURL + " --initial-advertise-peer-urls " + m.PeerURL
	h.fails(restore+" --replace", "--discard-tenants")
	require.NoError(t, os.RemoveAll(m.DataDir))
	h.run(restore)
	require.NoError(t, m.Restart(h.ctx))
	testcluster.AwaitNewestLevel(t, h.Cluster)
	h.run("backup rebuild " + target)

	require.Equal(t, definitions, h.run("tenant export"))
	require.Equal(t, "v", h.value(h.client("a", nil), "k"))
	require.Contains(t, h.run("--tenant a limit list"), "/batch/")
	require.Contains(t, h.run("--tenant a user list"), "alice")
	require.Contains(t, h.run("--tenant own backup status"), own)
	backedUp()
}
