package chart

import (
	"context"
	"crypto/tls"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
)

// job creates a Job from a CronJob, and waits until it completes.
func (r *release) job(name, cronjob string) {
	r.t.Helper()
	run(r.t, "kubectl", "create", "job", name, "--from=cronjob/"+cronjob)
	r.awaitJob(name)
}

// restoreTenant restores the tenant team-a from a file of the backup volume, with the command in
// docs/kubernetes.md.
func (r *release) restoreTenant(file string) {
	r.t.Helper()
	require.NotEmpty(r.t, file, "the backup has no snapshot of the tenant")
	manual, err := os.ReadFile("docs/kubernetes.md")
	require.NoError(r.t, err)
	command := regexp.MustCompile("kubectl create job restore-team-a [^`]*").FindString(string(manual))
	run(r.t, "sh", "-c", strings.NewReplacer("store-kvd", r.set(), "FILE", file).Replace(command))
	r.awaitJob("restore-team-a")
}

// awaitJob waits until a Job completes. The Job is deleted with the release.
func (r *release) awaitJob(name string) {
	r.t.Helper()
	r.jobs = append(r.jobs, name)
	r.await("job "+name, func() (string, bool) {
		status := run(r.t, "kubectl", "get", "job", name, "-o", "jsonpath={.status}")
		require.NotContains(r.t, status, `"type":"Failed"`, name)
		return status, strings.Contains(status, `"type":"Complete"`)
	})
}

// dropOtherClaims deletes all volumes except the first member's. No pod may be running.
func (r *release) dropOtherClaims() {
	r.t.Helper()
	for _, claim := range r.claims() {
		if claim != "data-"+r.pod(0) {
			run(r.t, "kubectl", "delete", "pvc", claim)
		}
	}
}

// certify creates the Secret for tls.client, and returns a matching client configuration.
func (r *release) certify(secret string) *tls.Config {
	r.t.Helper()
	dir := r.t.TempDir()
	certs, err := cluster.NewCerts(dir)
	require.NoError(r.t, err)
	cert, key, err := certs.Issue(dir, "members", cluster.Subject{
		CommonName: r.set(), Hosts: []string{r.service(), "*." + r.set() + "-peers.default.svc.cluster.local", "localhost"},
	})
	require.NoError(r.t, err)
	run(r.t, "kubectl", "create", "secret", "generic", secret, "--from-file=tls.crt="+cert, "--from-file=tls.key="+key, "--from-file=ca.crt="+certs.CA)
	conf, err := certs.ClientConfig()
	require.NoError(r.t, err)
	return conf
}

// TestHelmReleaseRecoversFromBackupAndFromQuorumLoss restores a backup, and then recovers from
// permanent quorum loss. Authentication is enabled, and the client logs in with its certificate.
func TestHelmReleaseRecoversFromBackupAndFromQuorumLoss(t *testing.T) {
	r := newRelease(t, "kept", "backup.enabled=true", "backup.size=1Gi", "backup.discardTenants=true",
		"tls.client.enabled=true", "tls.client.clientCertAuth=true", "tls.client.secret=kept-client",
		"auth.secret=kept-root", "auth.users[0].name=client", "auth.users[0].readwrite[0]=when")
	secure := r.certify("kept-client")
	run(t, "kubectl", "create", "secret", "generic", "kept-root", "--from-literal=password=secret")
	r.helm("install")
	r.pods(3)
	r.awaitUsers()
	cli := r.connect(secure)
	put := func(value string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
		defer cancel()
		_, err := cli.Put(ctx, "when", value)
		require.NoError(t, err)
	}
	has := func(value string) *clientv3.GetResponse {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
		defer cancel()
		found, err := cli.Get(ctx, "when")
		require.NoError(t, err)
		require.Len(t, found.Kvs, 1)
		require.Equal(t, value, string(found.Kvs[0].Value))
		return found
	}
	put("before the backup")
	r.kvctl(0, "tenant", "create", "team-a")
	r.kvctl(0, "--tenant=team-a", "put", "whose", "team-a's")
	r.job("save", "kept-kvd-backup")
	put("after the backup")
	seen := has("after the backup").Header.Revision

	r.scale(0)
	r.pods(0)
	r.job("restore", "kept-kvd-restore")
	r.dropOtherClaims()
	r.scale(1)
	r.pods(1)
	r.scale(3)
	r.pods(3)
	r.members(cli, 3)
	require.Greater(t, has("before the backup").Header.Revision, seen, "the revision is bumped, so that clients notice the restore")
	r.restoreTenant(regexp.MustCompile(`[\w.-]+-team-a\.db`).FindString(run(t, "kubectl", "logs", "job/save")))
	require.Equal(t, "team-a's", r.kvctl(0, "--tenant=team-a", "get", "whose", "--print-value-only"))

	// Two of three volumes are lost.
	put("after the restore")
	r.scale(0)
	r.pods(0)
	r.dropOtherClaims()
	r.helm("upgrade", "replicas=1", "config.force-new-cluster=true")
	r.pods(1)
	r.helm("upgrade", "replicas=1")
	r.pods(1)
	r.members(cli, 1)
	r.helm("upgrade")
	r.pods(3)
	r.members(cli, 3)
	has("after the restore")
	_, err := cli.Get(t.Context(), "other")
	require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
}
