package tenant

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestHostsThatAreShortOfMemoryAreReported(t *testing.T) {
	tenant := func(name string, used ...float64) described {
		d := described{TenantStatus: &kvdpb.TenantStatus{Tenant: &kvdpb.Tenant{Name: name}, Seats: []*kvdpb.SeatStatus{{Host: 9}}}}
		for i, u := range used {
			report := &kvdpb.SeatReport{MemoryShareUsed: u}
			d.Seats = append(d.Seats, &kvdpb.SeatStatus{Host: uint64(i + 1), HostName: "m" + string(rune('1'+i)), Report: report})
		}
		return d
	}
	problems, warnings := memoryProblems([]described{tenant("a", 0.5, 0.9, 0.85), tenant("b", 0.8, 0.1, 1.2), tenant("c", 0.79)})
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0].What, "tenant a uses 90% of its share of the memory of m2")
	require.Len(t, problems, 1)
	require.Contains(t, problems[0].What, "tenant b uses 120% of its share of the memory of m3")

	problems, _ = memoryProblems([]described{tenant("a", 0.99)})
	require.Len(t, problems, 1, "a tenant whose leases are rejected stays just below 100%")
}
