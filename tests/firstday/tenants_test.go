package firstday

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const closedTenantNote = "the tenant admits no clients yet"

// tenantGuides runs the commands of the tenant guides. Unlike the guides, it reaches tenants by
// port instead of by DNS name, and backs them up to a directory instead of S3.
func tenantGuides(t *testing.T, programs string) {
	target := "file://" + t.TempDir() // the directory is removed after the member has stopped
	source, old := migrationSource(t, programs)
	old.run(t, "kvctl put migrated yes")
	p := securedCluster(t, programs, "m1")
	sh, port := p.sh, strconv.Itoa(p.firstTenantPort("m1")+1)
	values := []string{
		"etcdctl --endpoints https://team-b.kvd.example:2379", "kvctl --endpoints https://127.0.0.1:" + strconv.Itoa(p.firstTenantPort("m1")+2),
		"s3://backups/team-a", target, "https://old-etcd:2379", source.Members[0].ClientURL,
	}
	follow(t, "tenants.md", sh, values, func(t *testing.T, g *guide) {
		require.Contains(t, g.run("tenant create team-a"), "team-b")
		g.commands("cert renew") // see tenantNameGuide

		require.Contains(t, sh.run(t, "kvctl tenant create team-d 2>&1"), closedTenantNote)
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
	t.Run("tenants as configuration", func(t *testing.T) {
		example := regexp.MustCompile("(?s)tenants:\n  - name.*?```").FindString(readFile(t, "docs/tenants.md"))
		example = strings.NewReplacer("23800", port, "```", "").Replace(example)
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
			require.NotContains(t, sh.run(t, protected+" 2>&1"), closedTenantNote)
		}
		for _, closed := range []string{
			"kvctl tenant restore team-a a.db", // the snapshot has no users
			"kvctl tenant set team-b --client-ca ''",
			"kvctl tenant delete team-c; kvctl tenant undelete team-c",
			"echo 'tenants: [{name: applied, port: false}]' | kvctl tenant apply -f -",
		} {
			require.Contains(t, sh.run(t, closed+" 2>&1"), closedTenantNote)
		}
	})
	p.requireSecured(t)
}

// tenantNameGuide adds the tenants' domain to the certificate of a running cluster, and then adds a
// member that has another setting.
func tenantNameGuide(t *testing.T, programs string) {
	const warning = "the server certificate of m1 is not valid for team-a.kvd.example"
	p := prepare(t, programs, "m1")
	p.serve(t, "tenant-domain: kvd.example", "m1")
	p.awaitNewestLevel(t)
	require.Contains(t, p.sh.run(t, "kvctl tenant create team-a --port=false 2>&1"), warning)
	require.Contains(t, p.sh.retry(t, "kvctl status"), warning)

	sans := regexp.MustCompile(`sans: .*`).FindString(readFile(t, "docs/tenants.md"))
	p.sh.run(t, "sed -i 's/^sans:.*/"+sans+"/' prod/cluster.yaml")
	// The member reads its certificates in prod, so they need not be copied.
	p.sh.run(t, "scp() { :; }\n"+openGuide(t, "tenants.md", p.sh, nil).commands("cert renew"))
	require.NotContains(t, p.sh.retry(t, "kvctl status"), warning)

	p.sh.run(t, "kvctl cert add-member prod "+p.reserve(t, "m2"))
	p.serve(t, "tenant-domain: kvd.example\nauto-compaction-retention: 1h", "m2")
	p.sh.retry(t, "kvctl status | grep -F -e '--auto-compaction-retention differs between members (1h0m0s on m2; off on m1)'")
}
