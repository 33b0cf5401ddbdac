package firstday

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testcert"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// tenantGuides runs the commands of the tenant guides. Unlike the guides, it reaches tenants by
// port instead of by DNS name, and backs them up to a directory instead of S3.
func tenantGuides(t *testing.T, programs string) {
	target := "file://" + t.TempDir() // the directory is removed after the member has stopped
	source, old := runningCluster(t, programs, 1)
	old.run(t, "kvctl put migrated yes")
	c := testcluster.New(t, cluster.Options{Binary: filepath.Join(programs, "kvd"), Members: 1, TenantPorts: 8})
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	testcluster.AwaitNewestLevel(t, c)
	m := c.Members[0]
	sh := newShell(t, programs, "ETCDCTL_COMMAND_TIMEOUT=30s", "ETCDCTL_DIAL_TIMEOUT=30s", "ETCDCTL_ENDPOINTS="+m.ClientURL)
	require.NoError(t, os.WriteFile(filepath.Join(sh.dir, "team-b.crt"), testcert.NewCA(t, "team-b").PEM, 0o600))
	values := []string{
		"etcdctl --endpoints https://team-a.kvd.example:2379", "ETCDCTL_ENDPOINTS=" + m.TenantURL(1) + " kvctl",
		"s3://backups/team-a", target, "https://old-etcd:2379", source.Members[0].ClientURL,
	}
	follow(t, "tenants.md", sh, values, func(t *testing.T, g *guide) {
		require.Contains(t, g.run("tenant create team-a"), "team-b")

		sh.run(t, "kvctl tenant create team-d")
		snapshots, migration, _ := strings.Cut(g.commands("snapshot save"), "kvctl migrate")
		sh.run(t, snapshots)
		for _, tenant := range []string{"team-a", "team-c"} {
			require.Equal(t, "world\n", sh.run(t, "kvctl --tenant "+tenant+" get hello --print-value-only"))
		}
		require.Contains(t, sh.run(t, "kvctl --tenant team-a backup status"), target)
		standby := sh.start(t, "exec kvctl migrate"+migration)
		sh.retry(t, "kvctl --tenant team-d get migrated | grep yes")
		standby.stop()

		sh.run(t, "kvctl tenant undelete team-a --as team-a-old && kvctl tenant rename team-a-old team-x")
		require.Equal(t, "world\n", sh.run(t, "kvctl --tenant team-x get hello --print-value-only"))
		sh.run(t, "kvctl tenant delete team-x && kvctl tenant purge team-x && ! kvctl tenant undelete team-x")
	})
	follow(t, "tenant-configuration.md", sh, nil, func(t *testing.T, _ *guide) {
		content, err := os.ReadFile(filepath.Join("..", "..", "docs", "tenant-configuration.md"))
		require.NoError(t, err)
		address, err := url.Parse(m.TenantURL(1))
		require.NoError(t, err)
		example := strings.Replace(codeBlock.FindStringSubmatch(string(content))[2], "23800", address.Port(), 1)
		require.NoError(t, os.WriteFile(filepath.Join(sh.dir, "tenants.yaml"), []byte(example), 0o600))

		before := sh.run(t, "kvctl tenant export")
		require.Contains(t, sh.run(t, "kvctl tenant apply -f tenants.yaml --dry-run"), "history-seconds")
		require.Equal(t, before, sh.run(t, "kvctl tenant export"))
		sh.run(t, "kvctl tenant apply -f tenants.yaml")
		require.Contains(t, sh.run(t, "kvctl tenant apply -f tenants.yaml"), "No changes")
		require.Contains(t, sh.run(t, "kvctl tenant export"), "86400")
	})
}
