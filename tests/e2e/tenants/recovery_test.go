package tenants

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
)

// restart restarts a member with other flags.
func (h *hosts) restart(m *cluster.Member, args ...string) {
	h.t.Helper()
	require.NoError(h.t, m.Stop(h.ctx))
	m.SetArgs(args...)
	require.NoError(h.t, m.Restart(h.ctx))
}

// TestMemberWithoutTenantDomainRejectsTenantNames checks that a member without --tenant-domain
// rejects requests for a tenant's host name, instead of serving them from the host cluster.
func TestMemberWithoutTenantDomainRejectsTenantNames(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 3})
	h.run("tenant create a")
	m := h.Members[2]
	h.restart(m, "--tenant-domain=")
	_, err := h.client("a", nil, m).Put(h.ctx, "k", "")
	require.ErrorContains(t, err, "--tenant-domain differs")
	code, _ := h.request(browser(nil), url(m, "a", "/v3/kv/put"), "", `{"key":"aw=="}`)
	require.Equal(t, http.StatusMisdirectedRequest, code)
	require.Empty(t, h.run("get k"))
	h.fails("status", "none on "+m.Name)

	// kvctl commands that address one tenant member still work, because they reach it through the
	// host cluster.
	for _, seat := range h.waitForMembers(3)[0].Seats {
		h.retry("--tenant a move-leader " + seat.HostName)
		h.until(func(t *assert.CollectT) {
			out, err := h.try("--tenant a endpoint status --cluster")
			require.NoError(t, err)
			require.Regexp(t, fmt.Sprintf(`tenant-a\.%s\..*, %x, .*, true, `, seat.HostName, seat.MemberId), out)
		})
	}
}

// TestOldTenantHostNamesAreRejectedAfterDomainChange checks that the clients of a tenant do not
// reach the host cluster after all members got another --tenant-domain.
func TestOldTenantHostNamesAreRejectedAfterDomainChange(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 1})
	h.run("tenant create a")
	m := h.Members[0]
	for _, domain := range []string{"other.example", ""} {
		h.restart(m, "--tenant-domain="+domain)
		_, err := h.client("a", nil, m).Put(h.ctx, "k", "")
		require.ErrorContains(t, err, "--tenant-domain differs")
		require.Empty(t, h.run("get k"))
	}
	h.until(func(t *assert.CollectT) {
		out, err := h.try("status")
		require.NoError(t, err)
		require.Contains(t, out, "tenant a has no address")
	})
}

// TestTenantIsRecoverableAfterHostClusterLosesItsOnlyShard loses the host cluster's only shard. A
// host that never had a replica of that shard must still be able to recover the tenant that it
// runs.
func TestTenantIsRecoverableAfterHostClusterLosesItsOnlyShard(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 4})
	for _, name := range []string{"a", "b"} {
		h.run("tenant create " + name)
		h.put(h.client(name, nil), "k", name)
	}
	h.run("put own key")
	h.run("compaction 2")
	shards := h.run("shard list")
	survivor := h.Members[slices.IndexFunc(h.Members, func(m *cluster.Member) bool { return !strings.Contains(shards, m.Name) })]
	var tenant string
	for _, one := range h.waitForMembers(3) {
		for _, seat := range one.Seats {
			if seat.HostName == survivor.Name {
				tenant = one.Tenant.Name
			}
		}
	}
	h.retry("--tenant " + tenant + " status")
	require.NoError(t, h.KillAll())
	survivor.SetArgs("--force-new-cluster")
	require.Error(t, survivor.Restart(h.ctx))
	require.Contains(t, survivor.LogTail(4<<10), "--force-discard-host-keys")
	survivor.SetArgs("--force-new-cluster", "--force-discard-host-keys")
	require.NoError(t, survivor.Restart(h.ctx))
	require.Equal(t, tenant, h.value(h.client(tenant, nil, survivor), "k"))
	require.Empty(t, h.run("get own"))
	h.run("put own again")
	require.Contains(t, h.run("get own"), "again")
}

func TestTenantsCannotShareAPortAndCanBeRestoredRepeatedly(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{TenantPorts: 2})
	second := h.Members[0].TenantURL(2)
	port := "--port=" + second[strings.LastIndexByte(second, ':')+1:]
	require.Contains(t, h.run("tenant create a "+port), second)
	h.fails("tenant create b "+port, "belongs to tenant a")
	h.fails("tenant create b --port=80", "outside --tenant-ports")
	h.run("tenant create b --port")
	h.run("tenant delete a")
	h.run("tenant purge a")
	h.fails("tenant create c --port", "reuse a port with "+port)
	h.run("tenant create c " + port)

	// kvctl's suggested commands include --tenant. The flag must also work for a tenant's own
	// users, who connect to the tenant's port, but only with that tenant's name.
	own := func(name string) error {
		return exec.CommandContext(h.ctx, h.kvctl, "--command-timeout=30s", "--endpoints", second, "--tenant", name, "get", "k").Run()
	}
	require.NoError(t, own("c"))
	require.Error(t, own("b"))

	members, err := http.Post(second+"/v3/cluster/member/list", "application/json", strings.NewReader("{}"))
	require.NoError(t, err)
	require.NoError(t, members.Body.Close())
	require.Equal(t, "c", members.Header.Get("Grpc-Metadata-Kvd-Tenant"), "the console shows this name")

	file := filepath.Join(t.TempDir(), "c.db")
	restore := func() int64 {
		h.run("--tenant c snapshot save " + file)
		h.run("tenant restore c " + file)
		return h.put(h.client("c", nil), "k", "")
	}
	first := restore()
	require.Greater(t, first, int64(1e12), "the revision follows the clock")
	require.Equal(t, first+1_000_000_001, restore())
	require.Equal(t, first+2_000_000_002, restore())
	var restores sync.WaitGroup
	for i := range 6 {
		restores.Go(func() {
			_, err := h.try(fmt.Sprintf("tenant create copy%d --from %s", i, file))
			assert.NoError(t, err)
		})
	}
	restores.Wait()
}

func TestTenantIsSavedAndRecoveredFromASurvivorThatRestartedWithoutQuorum(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 3})
	survivor := h.Members[0]
	h.run("tenant create old")
	h.put(h.client("old", nil, survivor), "k", "v")
	h.run("tenant delete old")
	h.run("tenant create a")
	h.put(h.client("a", nil, survivor), "k", "kept")
	require.Equal(t, "kept", h.value(h.client("a", nil, survivor), "k"))
	for _, m := range h.Members[1:] {
		require.NoError(t, m.Kill())
	}
	require.NoError(t, survivor.Stop(h.ctx))
	require.NoError(t, survivor.Start())
	require.NoError(t, survivor.WaitLog(h.ctx, "serving client traffic"))
	kvctl := func(args ...string) string {
		out, err := survivor.Kvctl(h.ctx, h.kvctl, append(args, "--command-timeout=1m")...)
		require.NoError(t, err)
		return string(out)
	}

	directory := t.TempDir()
	kvctl("snapshot", "save", directory)
	saved, err := filepath.Glob(filepath.Join(directory, "*-a.db"))
	require.NoError(t, err)
	require.Len(t, saved, 1)

	plan := kvctl("recover", "--yes", "--lost", h.Members[1].Name+","+h.Members[2].Name)
	require.Contains(t, plan, "Tenant a\n")
	require.Contains(t, plan, "Tenant old (deleted earlier)")
	require.Contains(t, kvctl("--tenant", "a", "get", "k"), "kept")
	kvctl("tenant", "create", "copy", "--from", saved[0])
	require.Contains(t, kvctl("--tenant", "copy", "get", "k"), "kept")
}
