package seating

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/store/capacity"
	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestTenantIsCopiedOnlyIfItLeavesSpaceForWrites(t *testing.T) {
	for _, row := range []struct {
		why, hosts, departing, seats string
		// size is the disk size of host 4. The tenant has 100 bytes.
		size int64
		want string
	}{
		{"a repair fits", "1 2 3:lost 4", "", "1 2 3", 115, "1 2 -3 +4"},
		{"a repair would fill the disk", "1 2 3:lost 4", "", "1 2 3", 105, ""},
		{"a handover fits", "1 2 4", "3", "1 2 3", 115, "1 2 -3 +4"},
		{"a removed host keeps what fits nowhere", "1 2 4", "3", "1 2 3", 105, ""},
		{"unless it is down", "1 2 4", "3:down", "1 2 3", 105, "1 2 -3"},
		{"unless its removal waits for space", "1 2 4", "3:down waits", "1 2 3", 105, ""},
		{"it also waits for a successor that is down", "1 2 4:down", "3 waits", "1 2 3", 105, ""},
		{"a zone has returned", "1:a 2:b 3:b 4:c", "", "1 2 3", 115, "1 -2 3 +4"},
	} {
		tenants, space := []*kvdpb.Tenant{tenantOf(1, row.seats)}, replication.NewSpace()
		layout := capacity.Layout{Tenants: tenants, Replicas: 3}
		for _, h := range hostsOf(row.hosts) {
			layout.Members = append(layout.Members, &kvdpb.Member{Id: h.ID, Name: "m"})
			space.Disks[h.ID] = replication.Disk{Free: 1000}
		}
		space.Disks[4], space.Tenants = replication.Disk{Free: row.size}, map[uint32]int64{1: 100}
		p, got := New(hostsOf(row.hosts), tenants), ""
		departing, waits := strings.CutSuffix(row.departing, " waits")
		p.departing, p.awaitsSpace[3], p.Capacity = hostsOf(departing), waits, capacity.New(layout, space)
		for _, next := range p.Decide(true) {
			got = words(next.Seats)
		}
		require.Equal(t, row.want, got, row.why)
	}
}
