package tenants

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// add adds a new member to the host cluster and starts it.
func (h *hosts) add() *cluster.Member {
	h.t.Helper()
	m, err := h.Add(slices.DeleteFunc(slices.Clone(h.Members), func(m *cluster.Member) bool { return !m.Running() })...)
	require.NoError(h.t, err)
	h.retry(fmt.Sprintf("member add %s --peer-urls %s", m.Name, m.PeerURL))
	require.NoError(h.t, m.Restart(h.ctx))
	return m
}

// hostID returns the ID of a member that hosts a tenant member.
func (h *hosts) hostID(m *cluster.Member) string {
	for _, seat := range h.list(h.t)[0].Seats {
		if seat.HostName == m.Name {
			return fmt.Sprintf("%x", seat.Host)
		}
	}
	h.t.Fatalf("%s has no seat", m.Name)
	return ""
}

// TestTenantsGrowAndShrinkWithTheHostCluster checks that tenants created on one member, including
// deleted ones, grow with the cluster, survive that member's removal, and shrink back to one
// member.
func TestTenantsGrowAndShrinkWithTheHostCluster(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Args: []string{"--strict-reconfig-check=false"}})
	names := []string{"a", "b", "c"}
	for _, name := range names {
		h.run("tenant create " + name)
		h.put(h.client(name, nil), "k", name)
	}
	h.run("--tenant a shard split m")
	h.run("tenant delete c")
	founder := h.Members[0]
	id := h.hostID(founder)
	h.add()
	h.add()
	h.waitForMembers(3)
	h.retry("member safe-to-stop --for-good " + founder.Name)

	require.NoError(t, founder.Kill())
	h.retry("member remove " + id)
	h.waitForMembers(2)
	h.fails("member safe-to-stop m2", "3 tenants (a, b, c (deleted))")
	newest := h.add()
	h.until(func(t *assert.CollectT) { require.NoError(t, newest.Readiness(h.ctx)) })
	require.Len(t, tenantMemberDirs(t, newest), len(names), "it is not ready before it has its seats")
	h.waitForMembers(3)
	h.retry("status")

	require.NoError(t, h.KillAll())
	newest.SetArgs("--force-new-cluster")
	require.NoError(t, newest.Restart(h.ctx))
	h.waitForMembers(1)
	h.run("tenant undelete c")
	for _, name := range names {
		cli := h.client(name, nil, newest)
		require.Equal(t, name, h.value(cli, "k"))
		h.put(cli, "z", "")
	}
}

// TestCorruptTenantMemberIsRebuilt checks that a corrupt tenant member is rebuilt while its host
// and other tenants keep running. Until then, no other host is safe to stop.
func TestCorruptTenantMemberIsRebuilt(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 3})
	for _, name := range []string{"hit", "spared"} {
		h.run("tenant create " + name)
		h.put(h.client(name, nil), "k", name)
	}
	m := h.Members[0]
	h.retry("member safe-to-stop " + m.Name)
	require.NoError(t, m.Stop(h.ctx))
	before := tenantMemberDirs(t, m)
	require.NoError(t, filepath.WalkDir(filepath.Join(before[0], "placement"), func(path string, _ os.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".sst") {
			return err
		}
		return os.WriteFile(path, []byte("no table"), 0o600)
	}))
	require.NoError(t, m.Restart(h.ctx))
	require.NoError(t, m.WaitLog(h.ctx, "a tenant member cannot run"))
	require.Equal(t, "hit", h.value(h.client("hit", nil, m), "k"), "its clients are carried to another seat")
	h.waitForMembers(3)
	h.waitForTenantMemberDirs()
	after := tenantMemberDirs(t, m)
	require.NotEqual(t, before[0], after[0])
	require.Equal(t, before[1], after[1])

	// Once safe-to-stop allows stopping another host, the rebuilt tenant member must have all the
	// data.
	h.retry("member safe-to-stop " + h.Members[1].Name)
	require.NoError(t, h.Members[1].Kill())
	require.Equal(t, "hit", h.value(h.client("hit", nil, m), "k"))
}

// TestMemberIsNotSafeToStopIfATenantWouldLoseQuorum checks that safe-to-stop and member removal
// protect a tenant's quorum, even if the five-member host cluster itself could lose a second
// member.
func TestMemberIsNotSafeToStopIfATenantWouldLoseQuorum(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 5})
	testcluster.SetReplicas(t, h.Cluster, 3)
	h.run("tenant create a")
	seats := h.waitForMembers(3)[0].Seats
	shards, err := h.Shards(h.ctx, h.kvctl)
	require.NoError(t, err)
	if voters := shards[0].Voters(); slices.Contains(voters, seats[1].HostName) { // only the tenant may need this host
		spare := slices.IndexFunc(h.Members, func(m *cluster.Member) bool { return !slices.Contains(voters, m.Name) })
		h.run(fmt.Sprintf("shard move %d %s %s", shards[0].ID, seats[1].HostName, h.Members[spare].Name))
	}
	member := func(name string) *cluster.Member {
		return h.Members[slices.IndexFunc(h.Members, func(m *cluster.Member) bool { return m.Name == name })]
	}
	h.fails("member safe-to-stop "+seats[0].HostName+" "+seats[1].HostName, "tenant a could take no writes")
	h.fails("--tenant a member safe-to-stop "+seats[0].HostName, "ask the host cluster")
	require.NoError(t, member(seats[0].HostName).Kill())
	h.until(func(t *assert.CollectT) {
		_, err := h.try(fmt.Sprintf("member remove %x", seats[1].Host))
		require.ErrorContains(t, err, "tenant a would lose the majority")
	})
	h.run("cluster settings set repair-after-seconds 5")
	h.waitForMembers(3)
	h.retry("member safe-to-stop " + seats[1].HostName)
}
