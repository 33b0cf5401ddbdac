package tenants

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

const allowHostAccess = "--tenant-allow-host-access"

// enableAuth enables authentication in the cluster that the given kvctl flags select.
func (h *hosts) enableAuth(flags string) {
	h.t.Helper()
	for _, line := range []string{"user add root:secret", "user grant-role root root", "auth enable"} {
		h.run(flags + " " + line)
	}
}

// TestTenantOfSecuredHostIsClosedUntilProtectedOrOpened also covers the host that has no member of
// the tenant, and forwards its clients.
func TestTenantOfSecuredHostIsClosedUntilProtectedOrOpened(t *testing.T) {
	t.Parallel()
	const closed = "this tenant admits no clients"
	h := start(t, cluster.Options{Members: 4, TenantPorts: 1})
	h.run("tenant create a --port")
	requireGet := func(why string) {
		t.Helper()
		for _, m := range h.Members {
			cli := testcluster.Dial(t, clientv3.Config{Endpoints: []string{m.TenantURL(1)}})
			h.until(func(t *assert.CollectT) {
				_, err := cli.Get(h.ctx, "k")
				if why == "" {
					require.NoError(t, err)
				} else {
					require.ErrorContains(t, err, why)
				}
			})
		}
	}
	var watches []clientv3.WatchChan
	for _, m := range h.Members {
		events := h.client("a", nil, m).Watch(h.ctx, "k", clientv3.WithCreatedNotify())
		require.True(t, (<-events).Created)
		watches = append(watches, events)
	}

	h.enableAuth("")
	h.flags = append(h.flags, "--user=root:secret")
	requireGet(closed)
	h.run("--tenant a put k secret")
	h.retry("--tenant a endpoint health --cluster")
	for _, events := range watches {
		require.ErrorContains(t, new(<-events).Err(), closed)
	}
	code, text := h.request(browser(nil), url(h.Members[0], "a", "/v3/kv/range"), "", `{"key":"aw=="}`)
	require.Equal(t, http.StatusForbidden, code, text)
	require.Contains(t, h.run("tenant list"), "closed")
	status, _ := h.try("status") // the exit code depends on other findings
	require.Contains(t, status, "tenant a admits no clients")

	h.run("tenant set a --open")
	requireGet("")
	h.enableAuth("--tenant a")
	h.run("tenant set a --open=false")
	requireGet("user name is empty")
	h.fails("--tenant a auth disable", "tenant set a --open")
	h.fails("auth disable", "bypass the passwords or the client CA of tenant a")
}

func TestOpenHostGivesNoAccessToProtectedTenant(t *testing.T) {
	t.Parallel()
	certs, err := cluster.NewCerts(t.TempDir())
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "a.db")
	h := start(t, cluster.Options{})
	h.run("tenant create a")
	h.run("tenant create plain")
	h.restart(h.Members[0], allowHostAccess)
	h.enableAuth("--tenant a")
	h.run("--tenant a snapshot save " + file)

	h.restart(h.Members[0])
	h.waitForMembers(1)
	for _, line := range []string{
		"--tenant a get k", "--tenant plain auth enable", "tenant set plain --client-ca " + certs.CA, "tenant delete a",
		"tenant create b --from " + file, "tenant restore a " + file, "backup start file://" + t.TempDir(),
		"cluster settings set backup-tenants on",
	} {
		h.fails(line, allowHostAccess)
	}
	_, err = h.client("a", nil).Authenticate(h.ctx, "root", "secret")
	require.NoError(t, err, "the tenant's own clients keep working")
	h.run("--tenant plain put k own")
	child := " -- " + h.kvctl + " get k --endpoints=" + h.Members[0].ClientURL
	out, err := h.Kvctl(h.ctx, h.kvctl, strings.Fields("--tenant plain lock l"+child)...)
	require.NoError(t, err)
	require.Contains(t, string(out), "own", "the program that holds the lock runs in the tenant")
	h.enableAuth("")
	h.run("--user root:secret --tenant a get k")
}
