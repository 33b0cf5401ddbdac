package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestTenantIsWeakIfHostIsLostDuringMove(t *testing.T) {
	c := tenantCopies{
		hosts:  &clusterstate.View{Members: []*kvdpb.Member{{Id: 1}, {Id: 3}, {Id: 4}}, Departing: []*kvdpb.Member{{Id: 2}}},
		tenant: &kvdpb.Tenant{Seats: []*kvdpb.Seat{{Host: 1, State: kvdpb.Seat_LEAVING}, {Host: 2}, {Host: 3}, {Host: 4}}},
		wanted: 3,
	}
	require.False(t, c.weak())
	c.hosts.Departing[0].Unlisted = true
	require.True(t, c.weak(), "only hosts 3 and 4 will keep the data")
}
