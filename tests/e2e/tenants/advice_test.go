package tenants

import (
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
)

func TestTenantRestorePrintsAWorkingUndeleteCommand(t *testing.T) {
	t.Parallel()
	var cas [3]*cluster.Certs
	for i := range cas {
		var err error
		cas[i], err = cluster.NewCerts(t.TempDir())
		require.NoError(t, err)
	}
	h := start(t, cluster.Options{ClientTLS: cas[0]})
	file := filepath.Join(t.TempDir(), "a.db")
	h.run("tenant create a --client-ca " + cas[1].CA)
	h.run("--tenant a snapshot save " + file)
	h.run("--tenant a put k later")
	advice := regexp.MustCompile(`tenant undelete.*`).FindString(h.run("tenant restore a " + file))
	h.run(strings.NewReplacer("OTHER", "a-old", "NEW-CA.crt", cas[2].CA).Replace(advice))
	require.Contains(t, h.run("--tenant a-old get k"), "later")
}

// TestListingTenantsReportsAPortThatAnotherProgramUses blocks a tenant's port on the one host that
// runs no member of that tenant. The tenant list must report the problem until the port is free
// again.
func TestListingTenantsReportsAPortThatAnotherProgramUses(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 4, TenantPorts: 1})
	h.run("tenant create a")
	seats := h.waitForMembers(3)[0].Seats
	m := h.Members[slices.IndexFunc(h.Members, func(m *cluster.Member) bool {
		return !slices.ContainsFunc(seats, func(s *kvdpb.SeatStatus) bool { return s.HostName == m.Name })
	})]
	other, err := net.Listen("tcp", strings.TrimPrefix(m.TenantURL(1), "http://"))
	require.NoError(t, err)
	defer other.Close()
	h.run("tenant set a --port")
	h.until(func(t *assert.CollectT) {
		require.Contains(t, h.list(t)[0].Trouble, "on "+m.Name+", its port is not open")
	})
	require.NoError(t, other.Close())
	h.waitForMembers(3)
}
