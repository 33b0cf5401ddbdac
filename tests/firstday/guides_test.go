package firstday

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestCommandsInHowToGuidesWork runs the commands of the how-to guides. They run on clusters from
// securedCluster, which they share where they can.
func TestCommandsInHowToGuidesWork(t *testing.T) {
	if testing.Short() {
		t.Skip("starts several clusters")
	}
	programs := install(t)
	for name, guides := range map[string]func(*testing.T, string){
		"open": openClusterGuides, "daily": dailyGuides, "topology": topologyGuides, "migration": migrationGuides,
		"backup": backupGuides, "tenants": tenantGuides, "tenant names": tenantNameGuide, "tenant backup": tenantBackupGuide,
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
			address := testutil.LoopbackAddress(t)
			sh.exports += fmt.Sprintf("address%s[%d]=%s\n", port, i, address)
			replacements = append(replacements, fmt.Sprintf("127.0.0.1:%d%s", i, port), address)
		}
		replacements = append(replacements, "127.0.0.1:${i}"+port, "${address"+port+"[i]}")
	}
	return sh, replacements
}

// migrationSource starts a member without TLS or authentication, and returns a shell that uses it.
func migrationSource(t *testing.T, programs string) (*cluster.Cluster, *shell) {
	c := testcluster.New(t, cluster.Options{Binary: filepath.Join(programs, "kvd")})
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	sh := newShell(t, programs, "ETCDCTL_ENDPOINTS="+strings.Join(c.Endpoints(), ","))
	// Wait until the new cluster has raised its compatibility level. This setting cannot be changed
	// before then.
	sh.retry(t, "kvctl cluster settings set history-seconds 3600 && kvctl status")
	return c, sh
}

// openClusterGuides runs the commands that are meant for a cluster without TLS or authentication.
func openClusterGuides(t *testing.T, programs string) {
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
	sh.run(t, "rm -r m1.etcd m2.etcd m3.etcd")
	snapshots := openGuide(t, "snapshots", sh, ports)
	snapshots.run("m$i.etcd")
	snapshots.startMembers(start)
	require.Equal(t, "world\n", sh.run(t, "kvctl get hello --print-value-only"))
	sh.retry(t, "kvctl status")

	local := strings.NewReplacer(ports...).Replace
	t.Run("http.md", func(t *testing.T) {
		g := openGuide(t, "http.md", sh, []string{"127.0.0.1:2379", local("127.0.0.1:12379")})
		g.needs("curl")
		g.run("curl http:")
		require.Equal(t, "bar\n", sh.run(t, "kvctl get foo --print-value-only"))
		require.Len(t, listShards(t, sh), 2)
	})
	peer, client := testutil.LoopbackAddress(t), testutil.LoopbackAddress(t)
	openGuide(t, "members.md", sh, []string{
		"m1:2380", local("127.0.0.1:12380"), "m2:2380", local("127.0.0.1:22380"),
		"0.0.0.0:2380", peer, "m4:2380", peer, "0.0.0.0:2379", client, "m4:2379", client,
	}).start("--join").await(t, "ready to serve client requests", 1)
	t.Run("security.md", func(t *testing.T) {
		g := openGuide(t, "security.md", sh, nil)
		g.run("user add")
		require.Contains(t, g.run("auth enable"), "OK\n")
		_, err := sh.try(t, "kvctl --user alice:secret put /other value")
		require.ErrorContains(t, err, "permission denied")
	})
}

func dailyGuides(t *testing.T, programs string) {
	p := securedCluster(t, programs, "m1")
	sh, address := p.sh, []string{"10.0.0.1:2379", p.address("m1")}
	sh.run(t, "kvctl put /registry/pods/web running")
	follow(t, "status.md", sh, nil, func(t *testing.T, g *guide) {
		require.Contains(t, g.run("kvctl status"), "m1")
		require.Contains(t, g.run("kvctl top"), "/registry/pods/")
		require.Contains(t, g.run("kvctl events"), "became the leader")
		consoleGuide(t, g, p)
		g.needs("jq")
		require.Empty(t, g.run("jq"))
	})
	follow(t, "configuration.md", sh, nil, func(t *testing.T, g *guide) {
		require.NoError(t, os.WriteFile(filepath.Join(sh.dir, "kvd.yaml"), []byte("name: checked\n"), 0o600))
		require.Contains(t, g.run("kvd check"), "checked.etcd")
	})
	follow(t, "resources.md", sh, nil, func(t *testing.T, g *guide) {
		require.Contains(t, g.run("limit set"), "/team-a/")
	})
	follow(t, "scheduler", sh, nil, func(t *testing.T, g *guide) {
		g.run("shard rebalance")
		require.Contains(t, g.run("split-bytes"), "1GiB")
		require.Contains(t, g.run("split-by-load"), "balance-replicas")
		require.Contains(t, g.run("copy-bytes-per-second"), "50MiB")
	})
	follow(t, "disk-space.md", sh, nil, func(t *testing.T, g *guide) {
		g.needs("jq")
		require.Contains(t, g.run("compaction"), "compacted revision")
		require.Contains(t, g.run("history-seconds"), "86400")
	})
	follow(t, "http.md", sh, address, jsonClientGuide)
	follow(t, "monitoring.md", sh, address, func(t *testing.T, g *guide) {
		g.needs("curl")
		require.Contains(t, g.run("curl"), `"debug"`)
	})
	p.requireSecured(t)
}

func listShards(t *testing.T, sh *shell) (shards []cluster.Shard) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(sh.run(t, "kvctl shard list -w json")), &shards))
	return shards
}

func topologyGuides(t *testing.T, programs string) {
	members := []string{"m1", "m2", "m3"}
	p := securedCluster(t, programs, members...)
	sh, m4 := p.sh, p.reserve(t, "m4")
	sh.run(t, "kvctl put hello world")
	follow(t, "snapshots", sh, nil, func(t *testing.T, g *guide) {
		g.replacements = []string{"save store.db", "save --tenants=false store.db"} // the cluster has a tenant
		g.run("snapshot save store.db")
		g.run("--keep")
		g.commands("m$i.etcd") // see openClusterGuides
		sh.run(t, "kvctl del hello")
		p.killAll()
		sh.run(t, "rm -r prod/members/*/data")
		for _, name := range members {
			g.replacements = []string{
				"--name m1", "--name " + name, "/var/lib/kvd", "prod/members/" + name + "/data", "kvd:", "$(id -u)",
				"urls https://10.0.0.1:2380", "urls https://" + p.peerAddress(name),
				"10.0.0.1:2380", p.peerAddress("m1"), "10.0.0.2:2380", p.peerAddress("m2"), "10.0.0.3:2380", p.peerAddress("m3"),
			}
			g.run("chown")
		}
		g.commands("systemctl stop") // see restorePackagedMembers
		g.commands("systemctl start")
		p.serve(t, "", members...)
		require.Equal(t, "world\n", sh.run(t, "kvctl get hello --print-value-only"))
		p.awaitNewestLevel(t)
		sh.run(t, "kvctl tenant create neighbor --from backups/*-neighbor.db")
	})
	values := []string{
		" 7", fmt.Sprint(" ", listShards(t, sh)[0].ID),
		"127.0.0.1:12379", "https://" + p.address("m1") + " --context prod", // as recovery.md says
	}
	follow(t, "upgrades.md", sh, nil, func(t *testing.T, g *guide) {
		g.retry("snapshot save")
		g.retry("raise-level off")
		g.run("safe-to-stop")
		p.running["m1"].stop()
		p.serve(t, "", "m1")
		sh.retry(t, "kvctl status")
		require.Contains(t, g.run("cluster versions"), "m3")
		g.run("reset raise-level")
	})
	follow(t, "corruption.md", sh, values, func(t *testing.T, g *guide) {
		g.retry("shard rebuild")
		sh.retry(t, "kvctl status")
		g.commands("truncate") // tests/e2e/lostlog_test.go follows these steps on a damaged log
	})
	follow(t, "members.md", sh, values, func(t *testing.T, g *guide) {
		g.retry("safe-to-stop --wait m1")
		g.commands("--join") // see openClusterGuides
		sh.run(t, "kvctl cert add-member prod "+m4)
		p.serve(t, "", "m4")
		follow(t, "shards", sh, values, func(t *testing.T, g *guide) {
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
		sh.run(t, "kvctl cert remove-member prod m4")
	})
	p.requireSecured(t)
	follow(t, "recovery.md", sh, values, func(t *testing.T, g *guide) {
		sh.retry(t, "kvctl status")
		p.running["m2"].kill()
		p.running["m3"].kill()
		g.retry("snapshot save")
		sh.run(t, "kvctl snapshot status survivors/*-neighbor.db")
	})
}

// migrationGuides runs the migration guide with kvd as both source and target. The tests in
// tests/migrate cover stock etcd as the source.
func migrationGuides(t *testing.T, programs string) {
	source, old := migrationSource(t, programs)
	p := securedCluster(t, programs, "m1")
	sh := p.sh
	from, to, proxy := source.Members[0].Address, "https://"+p.address("m1"), testutil.LoopbackAddress(t)
	addresses := []string{"10.0.0.1:2379", from, "export KVCTL_ENDPOINTS=http://10.0.1.1:2379", "kvctl context use prod"}
	addresses = append(addresses, "migrate back", "migrate back --allow-weaker-auth") // only the new cluster has users
	old.run(t, "kvctl put /app/hello world && kvctl lease grant 3600")                // the rollback has to renew the lease

	follow(t, "migration.md", sh, addresses, func(t *testing.T, g *guide) {
		g.run("migrate check")
		g.start("migrate start")
		sh.retry(t, "kvctl get /app/hello | grep world")
		g.retry("migrate verify")
		g.run("migrate switch")
		sh.run(t, "kvctl put /app/hello kvd")

		sync := g.start("migrate back")
		old.retry(t, "kvctl get /app/hello | grep kvd")
		sync.stop()
		g.run("--switch")
		old.run(t, "kvctl put /app/hello back")
		sh.run(t, "kvctl alarm disarm")

		g.start("migrate copy")
		sh.retry(t, "kvctl get /copy/hello | grep back")

		g.replacements = []string{"10.0.0.1:12379", from, "http://10.0.1.1:2379", to, "10.0.0.1:2379", proxy}
		g.needs("curl")
		sh.run(t, "kvctl user add proxy:secret; kvctl user grant-role proxy root; kvctl cert add-user prod app --read /copy/")
		sh.start(t, "KVD_PROXY_USER=proxy:secret exec "+strings.TrimSpace(g.commands("kvd proxy"))+
			" --to-cacert prod/users/app/ca.crt --to-cert prod/users/app/client.crt --to-key prod/users/app/client.key")
		sh.retry(t, "kvctl --endpoints "+proxy+" get /app/hello | grep back")
		g.run("ACTIVATE")
		sh.retry(t, "kvctl --endpoints "+proxy+" --user proxy:secret get /copy/hello | grep back") // only the new cluster has it
		_, err := sh.try(t, "kvctl --endpoints "+proxy+" get /copy/hello")
		require.ErrorContains(t, err, "user name is empty", "clients do not act as the user of the proxy's certificate")
	})
	p.requireSecured(t)
}

// backupGuides runs the backup and history guides. It replaces their times of day with revisions,
// so that the test does not depend on the clock.
func backupGuides(t *testing.T, programs string) {
	target := "file://" + t.TempDir()
	p := securedCluster(t, programs, "m1")
	sh := p.sh
	values := []string{
		"file:///mnt/backups/store", target, "s3://bucket/store", target,
		`--at "2026-12-01 14:05"`, "--rev 2",
		`--to "2026-12-01 14:05"`, "--to-rev 2", "--to 14:05", "--to-rev 2",
	}
	sh.run(t, "kvctl put /app/config good") // revision 2
	follow(t, "continuous backup", sh, values, func(t *testing.T, g *guide) {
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
	p.requireSecured(t)
}
