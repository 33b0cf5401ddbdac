package tenants

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// tenantMemberDirs returns the directories of the tenant members on a host.
func tenantMemberDirs(t require.TestingT, m *cluster.Member) []string {
	dirs, err := filepath.Glob(filepath.Join(m.DataDir, "tenants", "*"))
	require.NoError(t, err)
	return dirs
}

// waitForTenantMemberDirs waits until each running host has exactly the directories of its tenant
// members.
func (h *hosts) waitForTenantMemberDirs() {
	h.t.Helper()
	h.until(func(t *assert.CollectT) {
		want := map[string]int{}
		for _, one := range h.list(t) {
			for _, seat := range one.Seats {
				want[seat.HostName]++
			}
		}
		for _, m := range h.Members {
			if m.Running() {
				require.Len(t, tenantMemberDirs(t, m), want[m.Name], m.Name)
			}
		}
	})
}

func TestTenantKeepsDataThroughRenameUndeleteAndRestore(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 3, TenantPorts: 1})
	require.NoDirExists(t, filepath.Join(h.Members[0].DataDir, "tenants"))
	for _, name := range []string{"Team", "a.b", "a_b", "a-", "../a"} {
		h.fails("tenant create "+name, "cannot be a tenant's name")
	}
	h.run("tenant create a --port --writes 1000")
	h.fails("tenant create a", "tenant a already exists")
	h.fails("tenant create b --port", "all 1 ports in --tenant-ports are taken")
	h.fails("tenant purge a", "delete it before you purge it")
	h.fails("--tenant b get k", `there is no tenant "b"`)
	old := h.client("a", nil)
	h.put(old, "k", "yesterday")
	file := filepath.Join(t.TempDir(), "a.db")
	h.run("--tenant a snapshot save " + file)
	today := h.put(old, "k", "today")

	h.run("tenant rename a b")
	_, err := old.Get(h.ctx, "k")
	require.ErrorContains(t, err, noSuchTenantMessage)
	h.run("tenant delete b")
	h.refused(h.client("b", nil))
	h.run("tenant undelete b --as a")
	a := testcluster.Dial(h.t, clientv3.Config{Endpoints: []string{h.Members[1].TenantURL(1)}})
	require.Equal(t, "today", h.value(a, "k"))

	// A restore from a corrupt file leaves nothing behind.
	whole, err := os.ReadFile(file)
	require.NoError(t, err)
	whole[len(whole)-1]++
	damaged := filepath.Join(t.TempDir(), "damaged.db")
	require.NoError(t, os.WriteFile(damaged, whole, 0o600))
	h.fails("tenant restore a "+damaged, "nothing was restored")
	h.fails("tenant create c --bytes 1B --from "+file, "raise the quota with --bytes")
	h.fails("tenant create a --from "+file, "tenant a already exists")
	require.Len(t, h.list(t), 1)
	h.waitForTenantMemberDirs()

	events := a.Watch(h.ctx, "k", clientv3.WithRev(today+1))
	h.run("tenant restore a " + file)
	watched := <-events
	require.ErrorIs(t, watched.Err(), rpctypes.ErrCompacted, "a watcher must list again")
	require.Equal(t, "yesterday", h.value(a, "k"))
	require.Greater(t, h.put(a, "other", ""), today)
	require.Contains(t, h.run("tenant show a"), "--writes 1000")
	h.fails("tenant undelete a", "with --as")
	h.run("tenant undelete a --as before")
	require.Equal(t, "today", h.value(h.client("before", nil), "k"))
	h.run("tenant create copy --bump-revision 0 --from " + file)
	require.EqualValues(t, 3, h.put(h.client("copy", nil), "k", ""))

	// A host that is down during a purge removes the tenant's files after it restarts.
	away := h.Members[2]
	h.retry("member safe-to-stop " + away.Name)
	require.NoError(t, away.Stop(h.ctx))
	h.run("tenant delete before")
	h.run("tenant purge before")
	h.run("tenant create late")
	require.NoError(t, away.Restart(h.ctx))
	require.Len(t, h.waitForMembers(3), 3)
	h.waitForTenantMemberDirs()
	require.NoError(t, h.StopAll(h.ctx))
	require.NoError(t, h.StartAll(h.ctx))
	require.Equal(t, "yesterday", h.value(h.client("a", nil), "k"))
	require.EqualValues(t, 4, h.put(h.client("copy", nil), "k", ""), "a clean restart skips no revision")
}

// TestAcknowledgedTenantOperationsSurviveClusterCrash kills all members while tenants are created,
// written, deleted and purged. Acknowledged operations must survive, and those in flight must be
// atomic.
func TestAcknowledgedTenantOperationsSurviveClusterCrash(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 3})
	first := testcluster.Client(t, h.Cluster)
	admin := kvdpb.NewTenantAdminClient(first.ActiveConnection())
	// reached maps each tenant's name to the number of its acknowledged steps.
	var reached sync.Map
	for round := range 4 {
		acknowledged := make(chan struct{}, 100)
		var workers sync.WaitGroup
		ctx, stop := context.WithCancel(h.ctx)
		for worker := range 4 {
			name := fmt.Sprintf("t%d-%d", round, worker)
			cli := h.client(name, nil)
			steps := []func() (any, error){
				func() (any, error) { return admin.Create(ctx, &kvdpb.TenantCreateRequest{Name: name}) },
				func() (any, error) { return cli.Put(ctx, "k", name) },
				func() (any, error) { return admin.Delete(ctx, &kvdpb.TenantDeleteRequest{Name: name}) },
				func() (any, error) { return admin.Purge(ctx, &kvdpb.TenantPurgeRequest{Name: name}) },
			}
			workers.Go(func() {
				for i, step := range steps[:min(worker+2, len(steps))] {
					if _, err := step(); err != nil {
						assert.Error(t, ctx.Err(), "%s: %v", name, err)
						break
					}
					reached.Store(name, i+1)
					acknowledged <- struct{}{}
				}
			})
		}
		for range 1 + 3*round {
			select {
			case <-acknowledged:
			case <-h.ctx.Done():
				t.Fatal("no step is acknowledged")
			}
		}
		stop()
		require.NoError(t, h.KillAll())
		workers.Wait()
		require.NoError(t, h.StartAll(h.ctx))
	}
	states := map[string]kvdpb.Tenant_State{}
	for _, one := range h.waitForMembers(3) {
		states[one.Tenant.Name] = one.Tenant.State
	}
	for key, value := range reached.Range {
		name, steps := key.(string), value.(int)
		state, there := states[name]
		require.True(t, (there && steps < 4) || (!there && steps >= 3), "%s after %d steps", name, steps)
		if there && state == kvdpb.Tenant_DELETED {
			h.run("tenant undelete " + name)
		} else if there {
			require.Less(t, steps, 3, "%s was deleted", name)
		}
		if there && steps >= 2 {
			require.Equal(t, name, h.value(h.client(name, nil), "k"))
		}
	}
	h.waitForTenantMemberDirs()
}

// TestShutdownDoesNotWaitForTenantsBeingCreated checks that shutdown does not wait for new tenants
// that will never serve and whose clients have disconnected.
func TestShutdownDoesNotWaitForTenantsBeingCreated(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{})
	first := testcluster.Client(t, h.Cluster)
	ctx, leave := context.WithCancel(h.ctx)
	var askers sync.WaitGroup
	for i := range 30 {
		askers.Go(func() {
			_, _ = kvdpb.NewTenantAdminClient(first.ActiveConnection()).Create(ctx, &kvdpb.TenantCreateRequest{Name: fmt.Sprint("t", i)})
		})
	}
	m := h.Members[0]
	made := m.WaitLog(h.ctx, "a tenant was created")
	leave()
	askers.Wait()
	require.NoError(t, made)
	soon, cancel := context.WithTimeout(h.ctx, 20*time.Second)
	defer cancel()
	require.NoError(t, m.Stop(soon))
}
