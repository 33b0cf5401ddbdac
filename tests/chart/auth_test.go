package chart

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// awaitUsers waits for the job that applies auth.users, with the command in docs/kubernetes.md.
func (r *release) awaitUsers() {
	r.t.Helper()
	run(r.t, "kubectl", "wait", "job", "--for=condition=Complete", "--timeout="+stepTimeout.String(),
		"-l", "app.kubernetes.io/instance="+r.name+",app.kubernetes.io/component=users")
}

// TestHelmJobsAndScalingStillWorkAfterAuthIsEnabled enables authentication in a running release.
// Probes, jobs and scaling must keep working, and a user must have only its prefixes.
// TestHelmReleaseRecoversFromBackupAndFromQuorumLoss installs with authentication enabled.
func TestHelmJobsAndScalingStillWorkAfterAuthIsEnabled(t *testing.T) {
	r := newRelease(t, "guarded", "backup.enabled=true", "backup.size=1Gi",
		"tls.client.enabled=true", "tls.client.serverOnly=true", "tls.client.secret=guarded-client")
	r.jobs = append(r.jobs, "guarded-kvd-tenants")
	r.user, r.password = "app", "own"
	secure := r.certify("guarded-client")
	secure.Certificates = nil
	run(t, "kubectl", "create", "secret", "generic", "guarded", "--from-literal=password=a: $secret\n",
		"--from-literal=app=own", "--from-literal=ops=first")
	r.helm("install", "auth.enabled=false")
	r.pods(3)
	w := startWrites(t, r.connect(secure))
	r.members(w.cli, 3)

	r.values = append(r.values, "auth.enabled=true", "auth.secret=guarded", "tenants.list[0].name=a",
		"auth.users[0].name=app,auth.users[0].secret=guarded,auth.users[0].passwordKey=app,auth.users[0].readwrite[0]=writes/",
		"auth.users[1].name=ops@example.com,auth.users[1].secret=guarded,auth.users[1].passwordKey=ops")
	r.helm("upgrade", "auth.users[1].readwrite[0]=/old/")
	r.pods(3)
	r.awaitUsers()
	w.checkOutage("authentication is enabled") // a member may enable it before the job has created the user
	put := func(pod int, user, key string) string {
		// The output contains any error.
		out, _ := exec.CommandContext(t.Context(), "kubectl", "exec", r.pod(pod), "--", "kvctl",
			"--dial-timeout=30s", "--user="+user, "put", key, "v").CombinedOutput()
		return string(out)
	}
	require.Equal(t, "OK\n", put(0, "ops@example.com:first", "/old/k"))
	require.Contains(t, put(1, "app:own", "/old/k"), "permission denied")
	require.Contains(t, put(2, "", "/old/k"), "user name is empty")
	r.kvctl(0, "--dial-timeout=30s", "tenant", "show", "a")
	r.job("save-guarded", "guarded-kvd-backup")

	run(t, "kubectl", "patch", "secret", "guarded", "-p", `{"stringData": {"ops": "second"}}`)
	r.helm("upgrade", "replicas=4", "auth.users[1].readwrite[0]=/new/")
	r.pods(4)
	r.awaitUsers()
	r.members(w.cli, 4)
	w.check("3 to 4 members")
	require.Equal(t, "OK\n", put(3, "ops@example.com:second", "/new/k"))
	require.Contains(t, put(3, "ops@example.com:second", "/old/k"), "permission denied")
	require.Contains(t, put(3, "ops@example.com:first", "/new/k"), "authentication failed")

	r.scale(3)
	r.pods(3)
	r.members(w.cli, 3)
	w.check("4 to 3 members")
	require.Len(t, r.claims(), 3, "the volume of the departed member is deleted")
}
