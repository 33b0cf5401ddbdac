package scheduler

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// hostsOf parses host IDs with an optional zone or state, such as "1 2:east 3:down 4:lost".
func hostsOf(text string) (all []Host) {
	for _, word := range strings.Fields(text) {
		h := Host{ID: uint64(word[0] - '0'), Alive: true}
		switch _, more, _ := strings.Cut(word, ":"); more {
		case "down", "lost":
			h.Alive, h.Lost = false, more == "lost"
		default:
			h.Zone = more
		}
		all = append(all, h)
	}
	return all
}

var stateMarks = map[kvdpb.Seat_State]string{kvdpb.Seat_SEATED: "", kvdpb.Seat_JOINING: "+", kvdpb.Seat_LEAVING: "-", kvdpb.Seat_GONE: "x"}

// tenantOf builds a tenant from the host IDs of its members, such as "1 2 -3 +4". The variable
// marks lists the prefixes that give a member's state.
func tenantOf(number int, text string) *kvdpb.Tenant {
	t := &kvdpb.Tenant{Number: uint32(number), ClusterId: 100}
	for _, word := range strings.Fields(text) {
		tenantMember := &kvdpb.Seat{Host: uint64(word[len(word)-1] - '0')}
		for state, mark := range stateMarks {
			if mark == word[:len(word)-1] {
				tenantMember.State = state
			}
		}
		t.Seats = append(t.Seats, tenantMember)
	}
	return t
}

func describeMembers(tenantMembers []*kvdpb.Seat) string {
	var all []string
	for _, tenantMember := range tenantMembers {
		all = append(all, fmt.Sprint(stateMarks[tenantMember.State], tenantMember.Host))
	}
	return strings.Join(all, " ")
}

func TestTenantMembersAreReplacedAndBalancedAsHostsChange(t *testing.T) {
	for _, row := range []struct{ why, hosts, tenantMembers, want string }{
		{"all is well", "1 2 3 4", "1 2 3", ""},
		{"hosts have come", "1 2 3", "1", "1 +2 +3"},
		{"a host departs", "1 2 4", "1 2 3", "1 2 -3 +4"},
		{"and none is spare", "1 2", "1 2 3", "1 2 -3"},
		{"two depart: one joins at a time", "1 4 5", "1 2 3", "1 -2 -3 +4"},
		{"a host is down", "1 2 3:down 4", "1 2 3", ""},
		{"a host is lost", "1 2 3:lost 4", "1 2 3", "1 2 -3 +4"},
		{"and none is spare", "1 2 3:lost 4:down", "1 2 3", ""},
		{"or only one that is being left", "1 2 3:lost 4", "1 -2 3 4", "1 -2 -3 4"},
		{"without a majority", "1 2:lost 3:lost 4 5", "1 2 3", ""},
		{"who joins is lost", "1 2 4:lost", "1 2 -3 +4", "1 2 -3 -4"},
		{"a damaged seat goes first", "1 2 3", "1 2 -3", ""},
		{"and is added again", "1 2 3", "1 2 x3", "1 2 x3 +3"},
		{"two share a zone", "1:a 2:a 3:b 4:a 5:c", "1 2 3", "-1 2 3 +5"},
		{"but not while one is down", "1:a 2:a 3:down 5:c", "1 2 3", ""},
	} {
		got := ""
		for _, next := range NewTenantPlan(hostsOf(row.hosts), []*kvdpb.Tenant{tenantOf(1, row.tenantMembers)}).Decide(true) {
			got = describeMembers(next.Seats)
		}
		require.Equal(t, row.want, got, row.why)
	}
}

func TestConcurrentTenantMemberMovesAreLimited(t *testing.T) {
	var tenants []*kvdpb.Tenant
	for i := range 200 {
		tenants = append(tenants, tenantOf(i+1, "1 2 3"))
	}
	tenants[0].State = kvdpb.Tenant_RESTORING
	hosts := hostsOf("1 2 3 4")
	require.Empty(t, NewTenantPlan(hosts, tenants).Decide(false))
	next := NewTenantPlan(hosts, tenants).Decide(true)
	require.Len(t, next, maxTenantChanges)
	for _, one := range next {
		require.Equal(t, kvdpb.Tenant_SERVING, one.State)
		tenants[one.Number-1] = one
	}
	require.Empty(t, NewTenantPlan(hosts, tenants).Decide(true))
}

func TestNewTenantPrefersRunningHostsInDifferentZones(t *testing.T) {
	initialMembers := func(hosts string, number uint32, all bool) string {
		return describeMembers(NewTenantPlan(hostsOf(hosts), nil).InitialMembers(number, all))
	}
	require.Equal(t, "1", initialMembers("1", 1, true))
	require.Equal(t, "2 3 1", initialMembers("1 2 3", 1, true))
	require.Equal(t, "3 1 2", initialMembers("1 2 3", 2, true))
	require.Equal(t, "2 3 1", initialMembers("1:down 2 3", 2, true), "who is down does not lead")
	require.Equal(t, "2 3", initialMembers("1:down 2 3", 2, false))
	require.Equal(t, "1 3 5", initialMembers("1:a 2:a 3:b 4:b 5:c", 3, true))
}

func TestTenantFinishesMoveBeforeItLeavesRemovedHost(t *testing.T) {
	moving := &kvdpb.Tenant{Number: 1, Seats: []*kvdpb.Seat{{Host: 1, State: kvdpb.Seat_LEAVING}, {Host: 2}, {Host: 3}, {Host: 4}}}
	p := NewTenantPlan([]Host{{ID: 1, Alive: true}, {ID: 3, Alive: true}, {ID: 4, Alive: true}}, []*kvdpb.Tenant{moving})
	p.departing = []Host{{ID: 2, Alive: true}}
	require.Empty(t, p.Decide(false))
	moving.Seats[0].State = kvdpb.Seat_GONE
	next := p.Decide(false)[0]
	require.Equal(t, kvdpb.Seat_LEAVING, next.Seats[1].State)
	require.EqualValues(t, 1, next.Seats[4].Host)
}

func TestTenantGrowsAndShrinksWithReplicaCountOfHostCluster(t *testing.T) {
	for _, row := range []struct {
		why, hosts, tenantMembers, want string
		replicas                        int
		// initialMembers is the tenant's initial member count. It is set only for a tenant in a
		// cluster whose default replica count does not grow with the cluster's size.
		initialMembers uint32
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
		tenant := tenantOf(1, row.tenantMembers)
		tenant.Founders = row.initialMembers
		p, got := NewTenantPlan(hostsOf(row.hosts), []*kvdpb.Tenant{tenant}), ""
		p.replicas, p.scales = row.replicas, row.initialMembers == 0
		for _, next := range p.Decide(true) {
			got = describeMembers(next.Seats)
		}
		require.Equal(t, row.want, got, row.why)
	}
}

func TestTenantIsCopiedOnlyIfItLeavesSpaceForWrites(t *testing.T) {
	for _, row := range []struct {
		why, hosts, departing, tenantMembers string
		// size is the disk size of host 4. The tenant has 100 bytes.
		size int64
		want string
	}{
		{"a repair fits", "1 2 3:lost 4", "", "1 2 3", 200, "1 2 -3 +4"},
		{"a repair would take most of the free space", "1 2 3:lost 4", "", "1 2 3", 150, ""},
		{"a handover fits", "1 2 4", "3", "1 2 3", 115, "1 2 -3 +4"},
		{"a removed host keeps what fits nowhere", "1 2 4", "3", "1 2 3", 105, ""},
		{"unless it is down", "1 2 4", "3:down", "1 2 3", 105, "1 2 -3"},
		{"unless its removal waits for space", "1 2 4", "3:down waits", "1 2 3", 105, ""},
		{"it also waits for a successor that is down", "1 2 4:down", "3 waits", "1 2 3", 105, ""},
		{"a zone has returned", "1:a 2:b 3:b 4:c", "", "1 2 3", 115, "1 -2 3 +4"},
	} {
		tenants, space := []*kvdpb.Tenant{tenantOf(1, row.tenantMembers)}, replication.NewSpace()
		layout := replication.Layout{Tenants: tenants, Replicas: 3}
		for _, h := range hostsOf(row.hosts) {
			layout.Members = append(layout.Members, &kvdpb.Member{Id: h.ID, Name: "m"})
			space.Disks[h.ID] = replication.Disk{Free: 1000}
		}
		space.Disks[4], space.Tenants = replication.Disk{Free: row.size}, map[uint32]int64{1: 100}
		p, got := NewTenantPlan(hostsOf(row.hosts), tenants), ""
		departing, waits := strings.CutSuffix(row.departing, " waits")
		p.departing, p.awaitsSpace[3], p.Capacity = hostsOf(departing), waits, replication.NewCapacity(layout, space)
		for _, next := range p.Decide(true) {
			got = describeMembers(next.Seats)
		}
		require.Equal(t, row.want, got, row.why)
	}
}
