package seating

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestTenantGrowsAndShrinksWithReplicaCountOfHostCluster(t *testing.T) {
	for _, row := range []struct {
		why, hosts, seats, want string
		replicas                int
		// founders is the tenant's initial member count. It is set only for a tenant in a cluster
		// whose default replica count does not grow with the cluster's size.
		founders uint32
	}{
		{"five hosts", "1 2 3 4 5", "1 2 3", "1 2 3 +4 +5", 5, 0},
		{"at most five seats", "1 2 3 4 5 6 7", "1 2 3 4 5", "", 7, 0},
		{"a host is replaced", "1 2 3 4 6", "1 2 3 4 5", "1 2 3 4 -5 +6", 5, 0},
		{"a fourth seat is kept", "1 2 3 4", "1 2 3 4", "", 4, 0},
		{"but not added", "1 2 3 4", "1 2 3", "", 4, 0},
		{"the count was lowered", "1:c 2:a 3:a 4:b 5:b", "1 2 3 4 5", "1 -2 3 4 5", 3, 0},
		{"one seat leaves at a time", "1 2 3 4 5", "1 -2 3 4 5", "", 3, 0},
		{"and none while a host is down", "1 2 3 4 5:down", "1 2 3 4 5", "", 3, 0},
		{"at least three seats", "1 2 3", "1 2 3", "", 1, 0},
		{"an upgrade adds no seats", "1 2 3 4 5", "1 2 3", "", 5, 3},
		{"a tenant created after the upgrade", "1 2 3 4 5", "1 2 3 4", "1 2 3 4 +5", 5, 5},
	} {
		tenant := tenantOf(1, row.seats)
		tenant.Founders = row.founders
		p, got := New(hostsOf(row.hosts), []*kvdpb.Tenant{tenant}), ""
		p.replicas, p.scales = row.replicas, row.founders == 0
		for _, next := range p.Decide(true) {
			got = words(next.Seats)
		}
		require.Equal(t, row.want, got, row.why)
	}
}
