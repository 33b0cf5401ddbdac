package firstday

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// tenantBackupGuide runs the commands of docs/backup-tenants.md. It drops the guide's --at flag, so
// that restores use the newest state instead of the example time.
func tenantBackupGuide(t *testing.T, programs string) {
	target := "file://" + t.TempDir() // the directory is removed after the member has stopped
	c := testcluster.New(t, cluster.Options{Binary: filepath.Join(programs, "kvd"), Members: 1, TenantPorts: 4})
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	m := c.Members[0]
	sh := newShell(t, programs, "ETCDCTL_COMMAND_TIMEOUT=30s", "ETCDCTL_DIAL_TIMEOUT=30s", "ETCDCTL_ENDPOINTS="+m.ClientURL)
	testcluster.AwaitNewestLevel(t, c)
	sh.run(t, "kvctl tenant create gone && kvctl tenant delete gone && kvctl tenant purge gone")
	sh.run(t, "kvctl tenant create team-a --writes 500 && kvctl --tenant team-a put k old")
	definitions := sh.run(t, "kvctl tenant export")
	requireRestored := func(t *testing.T) {
		require.Equal(t, "good\n", sh.run(t, "kvctl --tenant team-a get k --print-value-only"))
		require.Equal(t, definitions, sh.run(t, "kvctl tenant export"))
	}
	follow(t, "backup-tenants.md", sh, []string{"s3://bucket/store", target, ` --at "2026-12-01 14:05"`, ""}, func(t *testing.T, g *guide) {
		sh.run(t, "! kvctl backup start "+target+"/unmounted --tenants")
		require.Contains(t, sh.run(t, "kvctl backup status"), "There is no continuous backup")
		g.run("backup start")
		sh.run(t, "kvctl --tenant team-a put k good")
		require.Contains(t, sh.run(t, "kvctl --tenant team-a backup snapshot"), "of revision 3")
		g.run("tenant restore")
		requireRestored(t)

		// `backup snapshot` must also store the tenant's newest settings and the host cluster's
		// record of the tenant. Change both, and then restore the tenant after it is purged.
		sh.run(t, "kvctl tenant set team-a --writes 400 && kvctl --tenant team-a cluster settings set history-seconds 86400")
		definitions = sh.run(t, "kvctl tenant export")
		require.Contains(t, definitions, "86400")
		sh.run(t, "kvctl --tenant team-a backup snapshot && kvctl tenant delete team-a")
		sh.run(t, "kvctl tenant purge team-a --number 2 && kvctl tenant purge team-a --number 3")
		g.run("--only")
		requireRestored(t)
		require.Contains(t, sh.run(t, "kvctl --tenant team-a backup snapshot && kvctl backup rebuild "+target+" --only team-a"), "skipped\n")

		require.NotContains(t, sh.run(t, "kvctl user add last --no-password && kvctl backup stop"), "Warning")
		require.Contains(t, g.run("backup list"), "team-a (former)")
		require.NoError(t, m.Kill())
		require.NoError(t, os.RemoveAll(m.DataDir))
		g.run("-o host.db")
		sh.run(t, fmt.Sprintf("kvctl snapshot restore host.db --name %s --data-dir %s --initial-cluster %[1]s=%[3]s --initial-advertise-peer-urls %[3]s",
			m.Name, m.DataDir, m.PeerURL))
		require.NoError(t, m.Restart(testcluster.Context(t)))
		testcluster.AwaitNewestLevel(t, c)
		g.run(`rebuild s3://bucket/store --at`)
		requireRestored(t)
		require.Equal(t, "last\n", sh.run(t, "kvctl user list"))
		// Only two of the four tenant ports are free: the purged tenant's port is not reused, and
		// team-a has one.
		sh.run(t, "kvctl tenant create b && kvctl tenant create c && ! kvctl tenant create d")
	})
}
