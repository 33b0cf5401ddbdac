package tenants

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
)

func TestKvctlTenantApplyMakesTenantsMatchTheGivenFile(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{TenantPorts: 2, Args: []string{allowHostAccess}})
	m := h.Members[0]
	port := func(position int) string {
		return m.TenantURL(position)[strings.LastIndexByte(m.TenantURL(position), ':')+1:]
	}
	certs, err := cluster.NewCerts(t.TempDir())
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "tenants.yaml")
	apply := func(text string) string {
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		return "tenant apply -f " + file
	}
	h.run("tenant create a --port --bytes 1.5GiB")
	h.run("tenant create b --port --client-ca " + certs.CA)
	h.run("--tenant a cluster settings set history-seconds 600")
	exported := h.run("tenant export")
	require.Contains(t, exported, `history-seconds: "600"`)
	require.Contains(t, h.run(apply(exported)), "No changes")

	swapped := fmt.Sprintf("tenants: [{name: a, port: %s, settings: {}}, {name: b, port: %s, clientCA: ''}, {name: c, settings: {merge-small: on}}]",
		port(2), port(1))
	require.Contains(t, h.run(apply(swapped)+" --dry-run"), "settings.history-seconds: 600 -> default")
	require.Equal(t, exported, h.run("tenant export"))
	require.Contains(t, h.run(apply(swapped)), "+ create tenant c")
	require.Contains(t, h.run(apply(swapped)), "No changes")
	require.Contains(t, h.run("tenant show a"), m.TenantURL(2))

	h.fails(apply("tenants: [{name: d, port: 80}]")+" --prune", "4 of 4 changes failed")
	require.Len(t, h.list(t), 3)
	h.run(apply(exported))
	require.Contains(t, h.run("tenant export"), "name: c")
	require.Contains(t, h.run(apply(exported)+" --prune"), "- delete tenant c")
	require.Equal(t, exported, h.run("tenant export"))
	h.fails(apply(swapped), "kvctl tenant undelete c")

	// The audit log names the user of the host cluster, also for actions inside a tenant.
	for _, line := range []string{"user add root:secret", "user grant-role root root", "auth enable", "--user root:secret --tenant a user add bob:hunter2"} {
		h.run(line)
	}
	log := m.LogTail(1 << 20)
	require.Regexp(t, `"TenantAdmin/Delete".*"tenant": ?"c"`, log)
	require.Regexp(t, `"Auth/UserAdd".*"bob".*"user": ?"root".*"127\.0\.0\.1:\d+".*"tenant": ?"a"`, log)
	require.NotContains(t, log, "hunter2")
}

// Members on one machine have different port ranges, and gRPC starts at a random endpoint.
func TestPortNumbersMeanTheSameInEveryRunWithSeveralEndpoints(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 3, TenantPorts: 1})
	url := h.Members[0].TenantURL(1)
	port := "--port=" + url[strings.LastIndexByte(url, ':')+1:]
	h.run("tenant create a " + port)
	file := filepath.Join(t.TempDir(), "tenants.yaml")
	require.NoError(t, os.WriteFile(file, []byte(h.run("tenant export")), 0o600))
	for range 5 {
		require.Contains(t, h.run("tenant apply -f "+file), "No changes")
		h.run("tenant set a " + port)
	}
}
