package scheduler

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestHungDiskIsRepairedOnlyAfterTheDelay(t *testing.T) {
	c := newCluster(t, 4)
	c.snap.Down[3], c.snap.Hung = 5*time.Second, map[uint64]bool{3: true}
	require.Empty(t, c.decide())
	require.Equal(t, "the member's disk has hung for 5s", c.List(c.snapshot(), 0).Operations[0].Reason)
	c.snap.Down[3] = time.Hour
	require.Equal(t, []string{"move a replica of shard 2 from m3 to m4"}, c.decide())
}

func TestSurplusReplicaIsTheOneWhoseDiskFailsATestWrite(t *testing.T) {
	for member := uint64(1); member <= 3; member++ {
		c := newCluster(t, 3)
		c.snap.Stalled = func() map[uint64]bool { panic("the disks are tested although no replica is surplus") }
		require.Empty(t, c.decide())
		c.state.Elastic.Settings.Replicas = new(uint32(2))
		c.snap.Stalled = func() map[uint64]bool { return map[uint64]bool{member: true} }
		require.Equal(t, []string{fmt.Sprint("remove the replica of shard 2 on m", member)}, c.decide())
	}
}

func TestNewMemberTakesAllReplicasOfALostOneInANearlyFullCluster(t *testing.T) {
	c := newSizedCluster(t, 3, 12, 1400)
	c.Members[3].Zone, c.lost = "c", "c"
	c.add(4, 1400, false)
	c.settle()
	require.Equal(t, 12, c.replicasOn(4))
}

func TestRemovalOfALostMemberReleasesTheSpaceForWrites(t *testing.T) {
	c := newSizedCluster(t, 4, 24, 2820) // 64% full
	c.Members[4].Zone, c.lost = "d", "d"
	c.settle()
	require.Equal(t, 21, c.replicasOn(1))
	require.Contains(t, c.plan().Waiting()[0].Reason, "is kept for writes")
	c.RemoveMember(&kvdpb.RemoveMember{Id: 4})
	delete(c.disks, 4)
	c.settle()
	require.Equal(t, 24, c.replicasOn(1))
}

func TestRepairOfACrowdedClusterWaitsForTheSizeOfTheShard(t *testing.T) {
	c := newSizedCluster(t, 4, 24, 2820)
	c.Members[4].Zone, c.lost = "d", "d"
	snap := c.snapshot()
	clear(snap.Space(true).Shards)
	require.Empty(t, commandsOf(New().Decide(snap, 0)))
}

// Each round uses a new plan and a new measurement, as a new leader does.
func TestRepairOfTenantsLeavesHalfOfTheFreeSpace(t *testing.T) {
	const size, tenantBytes = 2820, 100
	var hosts []Host
	layout := replication.Layout{Replicas: 3}
	for id := uint64(1); id <= 4; id++ {
		hosts = append(hosts, Host{ID: id, Alive: true})
		layout.Members = append(layout.Members, &kvdpb.Member{Id: id, Name: fmt.Sprint("m", id)})
	}
	founding := NewTenantPlan(hosts, nil)
	for number := uint32(1); number <= 24; number++ {
		layout.Tenants = append(layout.Tenants, &kvdpb.Tenant{Number: number, Seats: founding.InitialMembers(number, true)})
	}
	hosts[3].Alive, hosts[3].Lost = false, true
	var needs []TenantNeed
	for range 5 {
		space, plan := replication.NewSpace(), NewTenantPlan(hosts, layout.Tenants)
		space.Tenants = map[uint32]int64{}
		for _, tenant := range layout.Tenants {
			space.Tenants[tenant.Number] = tenantBytes
		}
		for id := uint64(1); id <= 3; id++ {
			space.Disks[id] = replication.Disk{Free: size - tenantBytes*int64(plan.load[id])}
		}
		plan.Capacity = replication.NewCapacity(layout, space)
		for _, next := range plan.Decide(false) {
			for _, seat := range clusterstate.TenantMembers(next) {
				if seat.State == kvdpb.Seat_LEAVING {
					seat.State = kvdpb.Seat_GONE
				} else {
					seat.State = kvdpb.Seat_SEATED
				}
			}
			layout.Tenants[next.Number-1] = next
		}
		needs = plan.Needs(false)
	}
	require.Equal(t, map[uint64]int{1: 21, 2: 21, 3: 21, 4: 9}, NewTenantPlan(hosts, layout.Tenants).load, "each host began with 18 of 28")
	require.Len(t, needs, 9)
	require.Equal(t, NoHostSpace, needs[0].Obstacle)
}
