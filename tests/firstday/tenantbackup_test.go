package firstday

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// tenantBackupGuide runs the commands that back up and restore tenants. It drops the --at flag, so
// that restores use the newest state instead of the example time.
func tenantBackupGuide(t *testing.T, programs string) {
	target := "file://" + t.TempDir() // the directory is removed after the member has stopped
	p := securedCluster(t, programs, "m1")
	sh := p.sh
	sh.run(t, "kvctl tenant create gone && kvctl tenant delete gone && kvctl tenant purge gone")
	sh.run(t, "kvctl tenant create team-a --writes 500 && kvctl --tenant team-a put k old")
	definitions := sh.run(t, "kvctl tenant export")
	requireRestored := func(t *testing.T) {
		require.Equal(t, "good\n", sh.run(t, "kvctl --tenant team-a get k --print-value-only"))
		require.Equal(t, definitions, sh.run(t, "kvctl tenant export"))
	}
	follow(t, "tenant backup", sh, []string{"s3://bucket/store", target, ` --at "2026-12-01 14:05"`, ""}, func(t *testing.T, g *guide) {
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
		sh.run(t, "kvctl tenant purge team-a --number 3 && kvctl tenant purge team-a --number 4")
		g.run("--only")
		requireRestored(t)
		require.Contains(t, sh.run(t, "kvctl --tenant team-a backup snapshot && kvctl backup rebuild "+target+" --only team-a"), "skipped\n")

		require.NotContains(t, sh.run(t, "kvctl user add last --no-password && kvctl backup stop"), "Warning")
		require.Contains(t, g.run("backup list"), "team-a (former)")
		p.killAll()
		g.run("-o host.db")
		sh.run(t, fmt.Sprintf("rm -r prod/members/m1/data; kvctl snapshot restore host.db --name m1 --data-dir prod/members/m1/data "+
			"--initial-cluster m1=https://%s --initial-advertise-peer-urls https://%[1]s", p.peerAddress("m1")))
		p.serve(t, "", "m1")
		p.awaitNewestLevel(t)
		require.Contains(t, sh.run(t, "exec 2>&1\n"+g.commands(`rebuild s3://bucket/store --at`)), closedTenantNote)
		requireRestored(t)
		require.Equal(t, "app\nlast\nroot\n", sh.run(t, "kvctl user list"))
		// The purged tenant's port is not reused, and neighbor and team-a have one each.
		sh.run(t, fmt.Sprintf("for i in $(seq %d); do kvctl tenant create new$i; done", tenantPorts-3))
		_, err := sh.try(t, "kvctl tenant create extra")
		require.ErrorContains(t, err, "has belonged to another tenant")
	})
	p.requireSecured(t)
}
