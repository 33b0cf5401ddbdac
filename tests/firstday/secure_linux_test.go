package firstday

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestCommandsInTLSGuideWorkUnchanged runs the commands of docs/security.md unchanged, on simulated
// hosts that have the guide's IP addresses.
func TestCommandsInTLSGuideWorkUnchanged(t *testing.T) {
	if testing.Short() {
		t.Skip("two clusters of three")
	}
	t.Parallel()
	programs := install(t)
	n := newNetwork(t, programs)
	copyProgram(t, testcluster.Etcdctl.Path(t), filepath.Join(programs, "etcdctl"))
	hosts := map[int]*host{}
	for i := 1; i <= 4; i++ {
		hosts[i] = n.addHost(t, i)
	}
	follow(t, "security.md", n.terminal(t), nil, func(t *testing.T, g *guide) {
		setUp(t, g)
		checkRestrictedUser(t, g.sh, hosts[1])
		renewUnderLoad(t, g, n)

		hosts[3].powerOff()
		g.retry("remove-member")
		g.run("add-member")
		awaitMembers(t, g.sh, "m1", "m2", "m4")
		require.Contains(t, g.sh.run(t, "kvctl context list"), "https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.4:2379 ")

		// A member that lost its disk starts again with the same files.
		g.sh.run(t, "ssh root@10.0.0.2 'systemctl stop kvd; rm -r /var/lib/kvd/*'")
		g.sh.retry(t, "kvctl member remove m2")
		g.sh.run(t, "ssh root@10.0.0.2 systemctl start kvd")
		awaitMembers(t, g.sh, "m1", "m2", "m4")
		for _, i := range []string{"2", "4"} {
			require.Equal(t, "world\n", g.sh.run(t, asUser("app", i)+"get /app/hello --print-value-only"))
		}
		revokeAccess(t, g)
		restorePackagedMembers(t, g.sh)
		for _, h := range hosts {
			h.powerOff()
		}

		g.commands("user add") // see openClusterGuides
		g.commands("auth enable")

		g.run("kvctl cert init secure")
		g.startMembers(strings.Replace(g.commands("cd secure/members"), "exec ", "", 1)) // startMembers defines kvd
		require.Equal(t, "OK\n", g.run("--context secure"))
	})
}

// restorePackagedMembers follows docs/restore.md on the hosts of m1, m2 and m4.
func restorePackagedMembers(t *testing.T, sh *shell) {
	sh.retry(t, "kvctl put restored yes && kvctl snapshot save store.db")
	sh.run(t, "kvctl del restored; for i in 1 2 4; do scp store.db root@10.0.0.$i:/var/lib/; done")
	for _, step := range []string{"systemctl stop", "chown", "systemctl start"} {
		for _, i := range []string{"1", "2", "4"} {
			g := openGuide(t, "snapshots", sh, []string{
				"store.db", "/var/lib/store.db", "m3=https://10.0.0.3", "m4=https://10.0.0.4",
				"--name m1", "--name m" + i, "urls https://10.0.0.1", "urls https://10.0.0." + i,
			})
			sh.run(t, "ssh root@10.0.0."+i+" '"+g.commands(step)+"'")
		}
	}
	awaitMembers(t, sh, "m1", "m2", "m4")
	require.Equal(t, "yes\n", sh.retry(t, "kvctl get restored --print-value-only"))
}

// asUser returns the beginning of a stock etcdctl command line that connects to the host 10.0.0.i
// with the named user's certificate.
func asUser(name, i string) string {
	return fmt.Sprintf("etcdctl --endpoints https://10.0.0.%s:2379 --command-timeout 1m --dial-timeout 1m "+
		"--cacert prod/users/%[2]s/ca.crt --cert prod/users/%[2]s/client.crt --key prod/users/%[2]s/client.key ", i, name)
}

func setUp(t *testing.T, g *guide) {
	var typed string
	for _, block := range []string{"kvctl cert init prod", "--no-block", "context use", "add-user"} {
		typed += g.commands(block)
	}
	require.LessOrEqual(t, len(regexp.MustCompile(`(?m)^ *(kvctl|etcdctl) `).FindAllString(typed, -1)), 5)

	g.run("kvctl cert init prod")
	// This client has a valid certificate but no permissions. It tries to connect before
	// authentication is set up.
	g.sh.run(t, "kvctl cert add-user prod early")
	early := g.sh.start(t, asUser("early", "1")+"put /early bird; echo finished")
	g.run("--no-block")
	early.await(t, "finished", 1)
	require.Contains(t, early.screen(), "permission denied")

	require.NotContains(t, g.retry("context use"), "Warning")
	require.Contains(t, g.run("add-user"), "\nOK\n")
	require.NotContains(t, g.sh.run(t, "ssh root@10.0.0.1 kvd check /etc/kvd/kvd.yaml"), "peer port accepts")
}

func checkRestrictedUser(t *testing.T, sh *shell, m1 *host) {
	for _, command := range []string{"put /other value", "get --prefix /", "member add m4 --peer-urls https://10.0.0.4:2380", "auth disable"} {
		_, err := sh.try(t, asUser("app", "2")+command)
		require.ErrorContains(t, err, "permission denied", command)
	}
	// kvctl must not send the current context's certificate to endpoints given by --endpoints,
	// unless --context also names that context.
	_, err := sh.try(t, "kvctl --endpoints https://10.0.0.1:2379 get /app/hello")
	require.ErrorContains(t, err, "cannot connect")
	sh.run(t, "kvctl --context prod --endpoints https://10.0.0.1:2379 get /app/hello")

	// Try to join the cluster with a user's client certificate. The joining process trusts the
	// members' CA, so only the members' check of its certificate can reject it.
	joining := sh.start(t, `exec kvd --name app --join https://10.0.0.1:2380 --peer-trusted-ca-file prod/ca/peer-ca.crt \
  --peer-cert-file prod/users/app/client.crt --peer-key-file prod/users/app/client.key \
  --listen-peer-urls https://10.0.0.100:2380 --initial-advertise-peer-urls https://10.0.0.100:2380`)
	rejected := regexp.MustCompile(`rejected connection on peer endpoint.*10\.0\.0\.100.*unknown authority`)
	testcluster.Eventually(t, func(context.Context) error {
		if !rejected.MatchString(m1.journal()) {
			return errors.New("m1 has not rejected the user's certificate")
		}
		return nil
	})
	joining.stop()
	awaitMembers(t, sh, "m1", "m2", "m3")
}

// renewUnderLoad renews all certificates while clients write, and checks that no write fails. Each
// write opens a new connection to one member.
func renewUnderLoad(t *testing.T, g *guide, n *network) {
	var clients []*job
	for _, i := range []string{"1", "2", "3"} {
		clients = append(clients, g.sh.start(t, "until [ -e renewed ]; do "+asUser("app", i)+"put /app/load "+i+" || echo FAILED; done; echo finished"))
	}
	awaitWrites := func() {
		for _, client := range clients {
			client.await(t, "OK\n", strings.Count(client.screen(), "OK\n")+3)
		}
	}
	awaitWrites()
	before := g.sh.run(t, "sha256sum prod/members/*/{server,peer}.crt prod/users/*/client.crt")
	g.run("cert renew")
	awaitWrites()
	require.NoError(t, os.WriteFile(filepath.Join(g.sh.dir, "renewed"), nil, 0o600))
	for _, client := range clients {
		client.await(t, "finished", 1)
		require.NotContains(t, client.screen(), "FAILED")
	}
	for line := range strings.Lines(g.sh.run(t, "sha256sum prod/members/*/{server,peer}.crt prod/users/*/client.crt")) {
		require.NotContains(t, before, line)
	}
	for i := 1; i <= 3; i++ {
		for port, name := range map[int]string{2379: "server", 2380: "peer"} {
			base := filepath.Join(g.sh.dir, "prod/members", fmt.Sprint("m", i), name)
			renewed, err := tls.LoadX509KeyPair(base+".crt", base+".key")
			require.NoError(t, err)
			// Read the server's certificate without presenting a client certificate. That works
			// because in TLS 1.3, the client finishes its handshake before the server rejects it.
			conn := tls.Client(n.workstation.dial(t, fmt.Sprintf("10.0.0.%d:%d", i, port)), &tls.Config{InsecureSkipVerify: true})
			require.NoError(t, conn.HandshakeContext(testcluster.Context(t)))
			require.True(t, renewed.Leaf.Equal(conn.ConnectionState().PeerCertificates[0]), base)
			_ = conn.Close()
		}
	}
}

// revokeAccess deletes a user whose certificate has leaked, and then rotates the CAs.
func revokeAccess(t *testing.T, g *guide) {
	g.sh.run(t, "cp -r prod/users/app prod/users/leaked; kvctl cert add-user prod web --read /app/")
	g.run("user delete")
	_, err := g.sh.try(t, asUser("leaked", "4")+"get /app/hello")
	require.ErrorContains(t, err, "permission denied")

	g.sh.run(t, `sed -i 's/^sans:.*/sans: ["*.kvd.example"]/' prod/cluster.yaml; kvctl cert renew prod; kvctl cert add-tenant prod team-b app`)
	for _, step := range []string{"cert init new", "mkdir both", "context use new", "m$i/peer-ca.crt", "systemctl restart"} {
		g.run(step)
	}
	g.retry("user list")
	// The members keep their additional names, and a tenant's client trusts only the new CA.
	base := filepath.Join(g.sh.dir, "new/members/m4/server")
	installed, err := tls.LoadX509KeyPair(base+".crt", base+".key")
	require.NoError(t, err)
	require.NoError(t, installed.Leaf.VerifyHostname("team-b.kvd.example"))
	g.sh.run(t, "cmp new/ca/client-ca.crt new/tenants/team-b/users/app/ca.crt")
	g.sh.run(t, "cmp prod/tenants/team-b/client-ca.crt new/tenants/team-b/client-ca.crt")

	const get = "kvctl --endpoints https://10.0.0.4:2379 --cacert new/ca/client-ca.crt " +
		"--cert %s/client.crt --key %[1]s/client.key get /app/hello --print-value-only"
	require.Equal(t, "world\n", g.sh.retry(t, fmt.Sprintf(get, "new/users/web")))
	_, err = g.sh.try(t, fmt.Sprintf(get, "prod/users/leaked"))
	require.ErrorContains(t, err, "requires a valid client certificate")
}

// awaitMembers waits until the cluster is healthy and has exactly these voting members.
func awaitMembers(t *testing.T, sh *shell, names ...string) {
	t.Helper()
	sh.retry(t, fmt.Sprintf(`voters=$(kvctl member list | grep -o 'started, m[0-9].*, false' | cut -d' ' -f2 | sort | xargs)
echo "voters: $voters"; [ "$voters" = '%s,' ]; [ "$(kvctl member list | wc -l)" = %d ]; kvctl status`, strings.Join(names, ", "), len(names)))
}
