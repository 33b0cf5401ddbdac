package firstday

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil/testcert"
)

const openTenantWarning = "any client with a certificate from the host cluster's CA can read and write"

// tenantGuides runs the commands of the tenant guides. Unlike the guides, it reaches tenants by
// port instead of by DNS name, and backs them up to a directory instead of S3.
func tenantGuides(t *testing.T, programs string) {
	target := "file://" + t.TempDir() // the directory is removed after the member has stopped
	source, old := migrationSource(t, programs)
	old.run(t, "kvctl put migrated yes")
	p := securedCluster(t, programs, "m1")
	sh, port := p.sh, strconv.Itoa(p.firstTenantPort("m1")+1)
	require.NoError(t, os.WriteFile(filepath.Join(sh.dir, "team-b.crt"), testcert.NewCA(t, "team-b").PEM, 0o600))
	values := []string{
		"etcdctl --endpoints https://team-a.kvd.example:2379", "kvctl --endpoints https://127.0.0.1:" + port,
		"s3://backups/team-a", target, "https://old-etcd:2379", source.Members[0].ClientURL,
	}
	follow(t, "tenants.md", sh, values, func(t *testing.T, g *guide) {
		require.Contains(t, g.run("tenant create team-a"), "team-b")

		require.Contains(t, sh.run(t, "kvctl tenant create team-d 2>&1"), openTenantWarning)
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
		example := strings.Replace(codeBlock.FindStringSubmatch(string(content))[2], "23800", port, 1)
		require.NoError(t, os.WriteFile(filepath.Join(sh.dir, "tenants.yaml"), []byte(example), 0o600))

		before := sh.run(t, "kvctl tenant export")
		require.Contains(t, sh.run(t, "kvctl tenant apply -f tenants.yaml --dry-run"), "history-seconds")
		require.Equal(t, before, sh.run(t, "kvctl tenant export"))
		sh.run(t, "kvctl tenant apply -f tenants.yaml")
		require.Contains(t, sh.run(t, "kvctl tenant apply -f tenants.yaml"), "No changes")
		require.Contains(t, sh.run(t, "kvctl tenant export"), "86400")
	})
	follow(t, "tenant-security.md", sh, nil, func(t *testing.T, g *guide) {
		g.run("auth enable")
		app := strings.Replace(p.as("prod", "app", "m1"), p.address("m1"), "127.0.0.1:"+port, 1)
		sh.run(t, app+"--user alice:secret put /app/k v")
		_, err := sh.try(t, app+"get /app/k")
		require.ErrorContains(t, err, "user name is empty")

		for _, protected := range []string{
			"kvctl tenant set team-b --writes 400",
			"kvctl --tenant team-a snapshot save users.db; kvctl tenant create copy --from users.db",
		} {
			require.NotContains(t, sh.run(t, protected+" 2>&1"), "WARNING")
		}
		for _, open := range []string{
			"kvctl tenant restore team-a a.db", // the snapshot has no users
			"kvctl tenant set team-b --client-ca ''",
			"kvctl tenant delete team-c; kvctl tenant undelete team-c",
			"echo 'tenants: [{name: applied, port: false}]' | kvctl tenant apply -f -",
		} {
			require.Contains(t, sh.run(t, open+" 2>&1"), openTenantWarning)
		}
	})
	p.requireSecured(t)
}
