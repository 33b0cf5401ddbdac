package firstday

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/loopback"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestCommandsInHowToGuidesWork runs the commands of the how-to guides. Guides share a cluster
// where they can.
func TestCommandsInHowToGuidesWork(t *testing.T) {
	if testing.Short() {
		t.Skip("starts several clusters")
	}
	programs := install(t)
	for name, guides := range map[string]func(*testing.T, string){
		"bootstrap": bootstrapGuides, "daily": dailyGuides, "topology": topologyGuides, "migration": migrationGuides,
		"backup": backupGuides, "tenants": tenantGuides, "tenant backup": tenantBackupGuide,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			guides(t, programs)
		})
	}
}

// localCluster returns a shell for guides that start three members on 127.0.0.1. It also returns
// string replacement pairs that map the guides' example ports to free ports.
func localCluster(t *testing.T, programs string) (sh *shell, replacements []string) {
	sh = newShell(t, programs)
	for _, port := range []string{"2379", "2380"} {
		for i := 1; i <= 3; i++ {
			address := loopback.Address(t)
			sh.exports += fmt.Sprintf("address%s[%d]=%s\n", port, i, address)
			replacements = append(replacements, fmt.Sprintf("127.0.0.1:%d%s", i, port), address)
		}
		replacements = append(replacements, "127.0.0.1:${i}"+port, "${address"+port+"[i]}")
	}
	return sh, replacements
}

// runningCluster starts a cluster, and returns a shell whose endpoints are its members.
func runningCluster(t *testing.T, programs string, members int) (*cluster.Cluster, *shell) {
	c := testcluster.New(t, cluster.Options{Binary: filepath.Join(programs, "kvd"), Members: members})
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	sh := newShell(t, programs, "ETCDCTL_ENDPOINTS="+strings.Join(c.Endpoints(), ","))
	// Wait until the new cluster has raised its compatibility level. This setting cannot be changed
	// before then.
	sh.retry(t, "kvctl cluster settings set history-seconds 3600 && kvctl status")
	return c, sh
}

func bootstrapGuides(t *testing.T, programs string) {
	sh, ports := localCluster(t, programs)
	endpoints := strings.NewReplacer(ports...).Replace("export ETCDCTL_ENDPOINTS=127.0.0.1:12379,127.0.0.1:22379,127.0.0.1:32379\n")
	var start string
	follow(t, "cluster.md", sh, ports, func(t *testing.T, g *guide) {
		start = g.commands("kvd --name")
		g.startMembers(start)
		require.Contains(t, g.run("kvctl put"), "OK\n")
		g.commands("kill %1") // runs when the members are stopped
	})
	sh.exports += endpoints
	follow(t, "snapshots.md", sh, ports, func(t *testing.T, g *guide) {
		members := g.startMembers(start)
		g.run("snapshot save store.db")
		g.run("--keep")
		sh.run(t, "kvctl del hello")
		members.stop()
		sh.run(t, "rm -r m1.etcd m2.etcd m3.etcd")
		g.run("snapshot restore")
		g.startMembers(start)
		require.Equal(t, "world\n", sh.run(t, "kvctl get hello --print-value-only"))
		sh.retry(t, "kvctl status")
	})
}

func dailyGuides(t *testing.T, programs string) {
	c, sh := runningCluster(t, programs, 1)
	address := []string{"127.0.0.1:2379", c.Members[0].Address}
	sh.run(t, "kvctl put /registry/pods/web running")
	follow(t, "status.md", sh, nil, func(t *testing.T, g *guide) {
		g.needs("jq")
		require.Contains(t, g.run("kvctl status"), "m1")
		require.Empty(t, g.run("jq"))
	})
	follow(t, "diagnostics.md", sh, nil, func(t *testing.T, g *guide) {
		require.Contains(t, g.run("kvctl top"), "/registry/pods/")
	})
	follow(t, "configuration.md", sh, nil, func(t *testing.T, g *guide) {
		require.NoError(t, os.WriteFile(filepath.Join(sh.dir, "kvd.yaml"), []byte("name: checked\n"), 0o600))
		require.Contains(t, g.run("kvd check"), "checked.etcd")
	})
	follow(t, "rate-limits.md", sh, nil, func(t *testing.T, g *guide) {
		require.Contains(t, g.run("limit set"), "/team-a/")
	})
	follow(t, "balancing.md", sh, nil, func(t *testing.T, g *guide) {
		require.Contains(t, g.run("cluster settings"), "1GiB")
	})
	follow(t, "disk-space.md", sh, nil, func(t *testing.T, g *guide) {
		g.needs("jq")
		require.Contains(t, g.run("compaction"), "compacted revision")
		require.Contains(t, g.run("history-seconds"), "86400")
	})
	follow(t, "http.md", sh, address, func(t *testing.T, g *guide) {
		g.needs("curl")
		g.run("curl")
		require.Equal(t, "bar\n", sh.run(t, "kvctl get foo --print-value-only"))
		require.Len(t, listShards(t, sh), 2)
	})
	follow(t, "logging.md", sh, address, func(t *testing.T, g *guide) {
		g.needs("curl")
		require.Contains(t, g.run("curl"), `"debug"`)
	})
	follow(t, "console.md", sh, nil, func(t *testing.T, g *guide) {
		g.start("kvctl console").await(t, "/console/", 1)
	})
	follow(t, "authentication.md", sh, nil, func(t *testing.T, g *guide) {
		g.run("user add")
		require.Contains(t, g.run("auth enable"), "OK\n")
		_, err := sh.try(t, "kvctl --user alice:secret put /other value")
		require.ErrorContains(t, err, "permission denied")
	})
}

func listShards(t *testing.T, sh *shell) (shards []cluster.Shard) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(sh.run(t, "kvctl shard list -w json")), &shards))
	return shards
}

func topologyGuides(t *testing.T, programs string) {
	c, sh := runningCluster(t, programs, 3)
	sh.run(t, "kvctl put hello world")
	peer, client := loopback.Address(t), loopback.Address(t)
	values := []string{
		" 7", fmt.Sprint(" ", listShards(t, sh)[0].ID), "127.0.0.1:12379", c.Members[0].Address,
		"http://m1:2380", c.Members[0].PeerURL, "http://m2:2380", c.Members[1].PeerURL,
		"0.0.0.0:2380", peer, "m4:2380", peer, "0.0.0.0:2379", client, "m4:2379", client,
	}
	follow(t, "operations.md", sh, nil, func(_ *testing.T, g *guide) { g.run("safe-to-stop") })
	follow(t, "upgrades.md", sh, nil, func(t *testing.T, g *guide) {
		g.retry("snapshot save")
		g.run("safe-to-stop")
		require.NoError(t, c.Members[0].Restart(testcluster.Context(t)))
		g.retry("raise-level off")
		require.Contains(t, g.run("cluster versions"), "m3")
		g.run("reset raise-level")
	})
	follow(t, "corruption.md", sh, values, func(t *testing.T, g *guide) {
		g.retry("shard rebuild")
		sh.retry(t, "kvctl status")
		g.commands("truncate") // tests/e2e/lostlog_test.go follows these steps on a damaged log
	})
	follow(t, "members.md", sh, values, func(t *testing.T, g *guide) {
		added := g.start("--join")
		added.await(t, "ready to serve client requests", 1)
		follow(t, "shards.md", sh, values, func(t *testing.T, g *guide) {
			g.run("shard show")
			g.retry("shard split")
			require.Len(t, listShards(t, sh), 2)
			g.retry("shard transfer")
			g.retry("shard merge")
			require.Len(t, listShards(t, sh), 1)
			g.retry("shard move")
		})
		g.retry("member remove")
		require.NotContains(t, sh.run(t, "kvctl member list"), "m4")
	})
	follow(t, "recovery.md", sh, values, func(t *testing.T, g *guide) {
		sh.retry(t, "kvctl status")
		require.NoError(t, c.Members[1].Kill())
		require.NoError(t, c.Members[2].Kill())
		g.retry("snapshot save")
		sh.run(t, "kvctl snapshot status m1.db")
	})
}

// migrationGuides runs the migration guides with kvd as both source and target. The tests in
// internal/procedure/migrate/e2e cover stock etcd as the source.
func migrationGuides(t *testing.T, programs string) {
	source, old := runningCluster(t, programs, 1)
	target, sh := runningCluster(t, programs, 1)
	from, to, proxy := source.Members[0].Address, target.Members[0].Address, loopback.Address(t)
	addresses := []string{"10.0.0.1:2379", from, "10.0.1.1:2379", to}
	old.run(t, "kvctl put /app/hello world && kvctl lease grant 3600") // the rollback has to renew the lease

	follow(t, "migration.md", sh, addresses, func(t *testing.T, g *guide) {
		g.run("migrate check")
		g.start("migrate start")
		sh.retry(t, "kvctl get /app/hello | grep world")
		g.retry("migrate verify")
		g.run("migrate switch")
		sh.run(t, "kvctl put /app/hello kvd")
	})
	follow(t, "migration-rollback.md", sh, addresses, func(t *testing.T, g *guide) {
		sync := g.start("migrate back")
		old.retry(t, "kvctl get /app/hello | grep kvd")
		sync.stop()
		g.run("--switch")
		old.run(t, "kvctl put /app/hello back")
	})
	sh.run(t, "kvctl alarm disarm")
	follow(t, "mirror.md", sh, addresses, func(t *testing.T, g *guide) {
		g.start("migrate copy")
		sh.retry(t, "kvctl get /copy/hello | grep back")
	})
	follow(t, "proxy.md", sh, []string{"10.0.0.1:12379", from, "10.0.1.1:2379", to, "10.0.0.1:2379", proxy}, func(t *testing.T, g *guide) {
		g.needs("curl")
		g.start("kvd proxy")
		sh.retry(t, "kvctl --endpoints "+proxy+" get /app/hello | grep back")
		g.run("ACTIVATE")
		sh.retry(t, "kvctl --endpoints "+proxy+" get /copy/hello | grep back") // only the new cluster has it
	})
}

// backupGuides runs the backup and history guides. It replaces their times of day with revisions,
// so that the test does not depend on the clock.
func backupGuides(t *testing.T, programs string) {
	_, sh := runningCluster(t, programs, 1)
	target := "file://" + t.TempDir()
	values := []string{
		"file:///mnt/backups/store", target, "s3://bucket/store", target,
		`--at "2026-12-01 14:05"`, "--rev 2",
		`--to "2026-12-01 14:05"`, "--to-rev 2", "--to 14:05", "--to-rev 2",
	}
	sh.run(t, "kvctl put /app/config good") // revision 2
	follow(t, "backup.md", sh, values, func(t *testing.T, g *guide) {
		g.run("backup start file:")
		g.retry("backup restore file:")
		sh.run(t, "kvctl snapshot status store.db")
		g.retry("backup verify")
		g.run("backup stop")
	})
	follow(t, "past.md", sh, values, func(t *testing.T, g *guide) {
		for _, undo := range []string{"history-seconds", "--from"} {
			sh.run(t, "kvctl del /app/config")
			// Without a terminal, --yes replaces the confirmation prompt.
			sh.run(t, `kvctl() { if [[ $1 = undo && $* != *--dry-run* ]]; then set -- "$@" --yes; fi; command kvctl "$@"; }`+"\n"+g.commands(undo))
			require.Equal(t, "good\n", sh.run(t, "kvctl get /app/config --print-value-only"))
		}
	})
}
