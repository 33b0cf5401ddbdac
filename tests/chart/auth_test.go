package chart

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// With authentication enabled, the probes, the jobs and scaling work, and a user has only its
// prefixes.
func TestAuthentication(t *testing.T) {
	r := newRelease(t, "guarded", "initialMembers=1", "replicas=1", "backup.enabled=true", "backup.size=1Gi", "tenants.list[0].name=a",
		"auth.enabled=true", "auth.secret=guarded", "auth.users[0].name=app", "auth.users[0].secret=guarded", "auth.users[0].passwordKey=app")
	run(t, "kubectl", "create", "secret", "generic", "guarded", "--from-literal=password=secret\n", "--from-literal=app=own")
	r.jobs = append(r.jobs, "guarded-kvd-tenants")
	r.helm("install", "auth.users[0].readwrite[0]=/app/")
	r.pods(1)
	put := func(pod int, user, key string) (string, bool) {
		out, err := exec.CommandContext(t.Context(), "kubectl", "exec", r.pod(pod), "--", "kvctl", "--user="+user, "put", key, "v").CombinedOutput()
		return string(out), err == nil
	}
	r.await("the user app", func() (string, bool) { return put(0, "app:own", "/app/k") })
	for user, want := range map[string]string{"app:own": "permission denied", "": "user name is empty"} {
		out, _ := put(0, user, "/other/k")
		require.Contains(t, out, want)
	}
	r.kvctl(0, "tenant", "show", "a")
	r.job("save-guarded", "guarded-kvd-backup")

	r.helm("upgrade", "replicas=2", "auth.users[0].readwrite[0]=/other/")
	r.pods(2)
	r.await("the new prefix", func() (string, bool) { return put(1, "app:own", "/other/k") })
	require.Equal(t, "v", r.kvctl(0, "get", "/other/k", "--print-value-only"))
}
