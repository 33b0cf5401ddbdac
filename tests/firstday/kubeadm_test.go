package firstday

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// apiServer defines a shell function that stands in for the API server: it runs kvctl with the
// connection flags in the API server's manifest.
const apiServer = `flag() { sed -n "s/.*--etcd-$1=//p" kubernetes/manifests/kube-apiserver.yaml; }
apiserver() { kvctl --endpoints "$(flag servers)" --cacert "$(flag cafile)" --cert "$(flag certfile)" --key "$(flag keyfile)" "$@"; }
`

// TestKubeadmGuideMigratesEtcdAndRollsBack runs docs/migration-kubeadm.md against stock etcd.
func TestKubeadmGuideMigratesEtcdAndRollsBack(t *testing.T) {
	if testing.Short() {
		t.Skip("builds etcd, and starts two clusters of three")
	}
	t.Parallel()
	etcd := testcluster.Etcd.Path(t)
	p := securedCluster(t, install(t), "m1", "m2", "m3")
	sh := p.sh
	follower := startKubeadmEtcd(t, etcd, sh)
	sh.exports += apiServer
	sh.run(t, `apiserver put /registry/pods/web etcd
apiserver put /registry/events/web started --lease "$(apiserver lease grant 3600 | cut -d' ' -f2)"`)
	objects := func(t *testing.T) string { // with their revisions and leases
		return sh.run(t, `apiserver get --prefix /registry/ -w json | grep -o '"kvs".*'`)
	}
	requireFenced := func(t *testing.T) {
		_, err := sh.try(t, "apiserver put /registry/pods/web lost")
		require.ErrorContains(t, err, "corrupt cluster")
	}
	values := []string{
		"/etc/kubernetes", filepath.Join(sh.dir, "kubernetes"), "10.0.0.1:2379", follower.Address,
		"10.0.1.1:2379", p.address("m1"), "10.0.1.2:2379", p.address("m2"), "10.0.1.3:2379", p.address("m3"),
	}
	follow(t, "migration-kubeadm.md", sh, values, func(t *testing.T, g *guide) {
		g.run("context use")
		_, variables, _ := strings.Cut(g.commands("context use"), "\n")
		sh.exports += variables
		g.run("snapshot save")
		g.run("add-user")
		sh.run(t, "cp -r prod/users/kube-apiserver kubernetes/pki/kvd")

		g.run("migrate check")
		g.start("migrate start").await(t, "The initial copy is complete", 1)
		p.requireSecured(t)
		sh.run(t, "apiserver put /registry/pods/db etcd")
		before := objects(t)
		g.run("migrate verify")
		g.run("mv -n")
		g.run("migrate switch")
		_, err := sh.try(t, "kvctl --endpoints $url --cacert etcd/ca.crt --cert $client.crt --key $client.key put /registry/pods/web lost")
		require.ErrorContains(t, err, "corrupt cluster")
		g.run("--etcd-servers")
		require.Equal(t, before, objects(t))
		sh.run(t, "apiserver put /registry/pods/web kvd; apiserver del /registry/pods/db")
		written := sh.run(t, "apiserver put compact_rev_key 1 -w json")
		sh.run(t, "apiserver compaction "+regexp.MustCompile(`"revision":(\d+)`).FindStringSubmatch(written)[1])
		p.requireSecured(t)

		sync := g.start("migrate back")
		sh.retry(t, "kvctl --endpoints $url --cacert etcd/ca.crt --cert $client.crt --key $client.key get /registry/pods/web | grep kvd")
		sync.stop()
		sh.run(t, "apiserver put /registry/pods/last kvd")
		before = objects(t)
		g.run("--switch")
		requireFenced(t)
		g.run("mv /etc")
		require.Equal(t, before, objects(t))
		sh.run(t, "apiserver put /registry/pods/web back; kvctl --tenant neighbor put still writable")
		_, err = sh.try(t, "kvctl get /registry/pods/web")
		require.ErrorContains(t, err, "this cluster has been migrated")
		p.requireSecured(t, "--consistency=s")
	})
}

// startKubeadmEtcd starts three members with one CA for both ports, and writes their clients' files
// into the shell's directory. It returns a follower, which has to forward lease renewals.
func startKubeadmEtcd(t *testing.T, binary string, sh *shell) (follower *cluster.Member) {
	sh.run(t, "mkdir -p etcd kubernetes/manifests kubernetes/pki")
	dir := filepath.Join(sh.dir, "etcd")
	certs, err := cluster.NewCerts(dir)
	require.NoError(t, err)
	_, _, err = certs.Issue(dir, "healthcheck-client", cluster.Subject{CommonName: "kube-etcd-healthcheck-client"})
	require.NoError(t, err)
	cert, key, err := certs.Client(dir, "kube-apiserver-etcd-client")
	require.NoError(t, err)
	c := testcluster.Start(t, cluster.Options{Binary: binary, Members: 3, ClientTLS: certs, PeerTLS: certs})
	manifest := fmt.Appendf(nil, "- --etcd-servers=%s\n- --etcd-cafile=%s\n- --etcd-certfile=%s\n- --etcd-keyfile=%s\n",
		c.Members[0].ClientURL, certs.CA, cert, key)
	require.NoError(t, os.WriteFile(filepath.Join(sh.dir, "kubernetes/manifests/kube-apiserver.yaml"), manifest, 0o600))

	client := testcluster.Client(t, c)
	testcluster.Eventually(t, func(ctx context.Context) error {
		for _, follower = range c.Members {
			if s, err := client.Status(ctx, follower.ClientURL); err != nil || s.Leader != 0 && s.Leader != s.Header.MemberId {
				return err
			}
		}
		return errors.New("etcd has no leader")
	})
	return follower
}
