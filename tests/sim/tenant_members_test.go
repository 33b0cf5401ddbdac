package sim

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var tenantCount = flag.Int("tenants", 500, "how many tenants there are; make test-rounds has 5,000")

// tenantCluster is a set of hosts with tenants. The real placement code (scheduler.TenantPlan)
// makes the decisions, and the tenants' membership changes are simulated.
type tenantCluster struct {
	rng     *rand.Rand
	hosts   []scheduler.Host
	tenants []*kvdpb.Tenant
	moves   int
}

// settle runs the tenant placement until no more membership changes are planned or in progress. It
// checks that every tenant keeps its quorum meanwhile.
func (s *tenantCluster) settle(t *testing.T) {
	for round, busy := 0, true; busy; round++ {
		require.Less(t, round, 2000, "it does not come to rest")
		next := scheduler.NewTenantPlan(s.hosts, s.tenants).Decide(true)
		busy = len(next) > 0
		for _, one := range next {
			s.tenants[one.Number-1] = one
		}
		for _, one := range s.tenants {
			busy = s.step(t, one) || busy
		}
	}
}

// step completes a tenant's pending member addition or removal with a probability of 3/4. It
// reports whether the tenant had such a change pending.
func (s *tenantCluster) step(t *testing.T, one *kvdpb.Tenant) bool {
	for _, change := range [][2]kvdpb.Seat_State{{kvdpb.Seat_JOINING, kvdpb.Seat_SEATED}, {kvdpb.Seat_LEAVING, kvdpb.Seat_GONE}} {
		i := slices.IndexFunc(one.Seats, func(tenantMember *kvdpb.Seat) bool { return tenantMember.State == change[0] })
		if i < 0 {
			continue
		}
		if s.rng.IntN(4) > 0 {
			one.Seats[i].State = change[1]
			if change[1] == kvdpb.Seat_SEATED {
				s.moves++
			}
		}
		tenantMembers, staying := 0, 0
		for _, tenantMember := range clusterstate.TenantMembers(one) {
			tenantMembers++
			if tenantMember.State == kvdpb.Seat_SEATED {
				staying++
			}
		}
		if tenantMembers > scheduler.DefaultTenantMembers+1 || staying < scheduler.DefaultTenantMembers-1 {
			t.Fatalf("tenant %d has the seats %v", one.Number, one.Seats)
		}
		return true
	}
	return false
}

// check verifies that each tenant's members are in different zones, and that the hosts are evenly
// loaded.
func (s *tenantCluster) check(t *testing.T) {
	zones, load := map[uint64]string{}, map[uint64]int{}
	for _, h := range s.hosts {
		zones[h.ID], load[h.ID] = h.Zone, 0
	}
	for _, one := range s.tenants {
		in := map[string]bool{}
		for _, tenantMember := range clusterstate.TenantMembers(one) {
			in[zones[tenantMember.Host]] = true
			load[tenantMember.Host]++
		}
		if len(in) != scheduler.DefaultTenantMembers || in[""] {
			t.Fatalf("tenant %d lies in the zones %v", one.Number, in)
		}
	}
	// With three zones, a tenant member can only move within its zone, so compare hosts per zone.
	byZone := map[string][]int{}
	for host, tenantMembers := range load {
		byZone[zones[host]] = append(byZone[zones[host]], tenantMembers)
	}
	for _, counts := range byZone {
		require.Less(t, slices.Max(counts)-slices.Min(counts), slices.Max(counts)/8, "seats by host: %v", load)
	}
}

// TestTenantMembersSurviveReplacingAllHosts replaces 12 hosts in three zones one at a time, and
// checks the placement of the tenant members (seats). Every second host fails before its
// replacement joins.
func TestTenantMembersSurviveReplacingAllHosts(t *testing.T) {
	const hosts = 12
	tenants := *tenantCount
	s := &tenantCluster{rng: rand.New(rand.NewPCG(1, 1))}
	for i := range hosts {
		s.hosts = append(s.hosts, scheduler.Host{ID: uint64(i) + 1, Zone: fmt.Sprint("z", i%3), Alive: true})
	}
	founding := scheduler.NewTenantPlan(s.hosts, nil)
	for number := range uint32(tenants) {
		s.tenants = append(s.tenants, &kvdpb.Tenant{Number: number + 1, ClusterId: 1, Seats: founding.InitialMembers(number+1, true)})
	}
	s.settle(t)
	require.Zero(t, s.moves, "they begin where they belong")
	for i := range hosts {
		successor := scheduler.Host{ID: uint64(hosts+i) + 1, Zone: s.hosts[i].Zone, Alive: true}
		if i%2 == 1 {
			s.hosts[i].Alive, s.hosts[i].Lost = false, true
			s.settle(t)
		}
		s.hosts[i] = successor
		s.settle(t)
		s.check(t)
	}
	t.Logf("%d moves for %d seats", s.moves, tenants*scheduler.DefaultTenantMembers)
	require.LessOrEqual(t, s.moves, 2*tenants*scheduler.DefaultTenantMembers)
}
