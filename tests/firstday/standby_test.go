package firstday

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestStandbyGuideGivesEtcdHistoryAndBackup runs docs/standby.md against stock etcd. The kubeadm
// suite runs the section on undo.
func TestStandbyGuideGivesEtcdHistoryAndBackup(t *testing.T) {
	if testing.Short() {
		t.Skip("builds etcd")
	}
	t.Parallel()
	binary, sh := testcluster.Etcd.Path(t), newShell(t, install(t))
	etcd, client := testcluster.Start(t, cluster.Options{Binary: binary}).Members[0], testutil.LoopbackAddress(t)
	sh.run(t, "mkdir backups pki && kvctl --endpoints "+etcd.Address+" put /my/key hello")
	sh.run(t, "echo 'contexts: {prod: {endpoints: \""+etcd.ClientURL+"\"}}' > contexts.yaml")
	g := openGuide(t, "standby.md", sh, []string{
		"127.0.0.1:2379", etcd.Address, "127.0.0.1:12379", client, "127.0.0.1:12380", testutil.LoopbackAddress(t),
		"/var/backups/etcd", filepath.Join(sh.dir, "backups"), "--at 10m", "--at 3s",
		"--data-dir standby.kvd", "--data-dir standby.kvd --tenant-domain " + cluster.TenantDomain + " --standby-contexts-file contexts.yaml",
	})
	g.start("standby.kvd")
	require.Contains(t, g.retry("kvctl history"), "created")
	sh.exports += "export ETCDCTL_ENDPOINTS=" + client + "\n"
	g.run("backup start")
	sh.run(t, "kvctl --endpoints "+etcd.Address+" del /my/key")
	g.retry("backup restore")
	g.run("tenant create")
	sh.retry(t, "kvctl --tenant prod standby status")

	pki := filepath.Join(sh.dir, "pki")
	certs, err := cluster.NewCerts(pki)
	require.NoError(t, err)
	for _, name := range []string{"healthcheck-client", "peer"} {
		_, _, err := certs.Issue(pki, name, cluster.Subject{CommonName: name})
		require.NoError(t, err)
	}
	etcd, client = testcluster.Start(t, cluster.Options{Binary: binary, ClientTLS: certs}).Members[0], testutil.LoopbackAddress(t)
	g.replacements = []string{
		"127.0.0.1:2379", etcd.Address, "127.0.0.1:12379", client, "127.0.0.1:12380", testutil.LoopbackAddress(t),
		"pki=/etc/kubernetes/pki/etcd\n", "", "$pki", pki, "/var/lib/kvd-standby", "kubeadm.kvd",
	}
	g.start("healthcheck-client.crt")
	sh.retry(t, "kvctl --endpoints https://"+client+" --cacert pki/ca.crt --cert pki/client.crt --key pki/client.key standby status")
}
