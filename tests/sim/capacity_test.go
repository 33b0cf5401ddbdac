package sim

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

var capacitySeeds = flag.Uint64("capacity-seeds", 4, "number of random clusters that each capacity test fills")

const gigabyte = 1_000_000_000

func eachSeed(t *testing.T, test func(*testing.T, *rand.Rand)) {
	for seed := range *capacitySeeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { test(t, rand.New(rand.NewPCG(seed, 0))) })
	}
}

// randomMachines returns 4 to 9 machines with disks of 3 to 12 GB, in up to four zones.
func randomMachines(rng *rand.Rand, quotas bool) []machine {
	machines, zones := make([]machine, 4+rng.IntN(6)), rng.IntN(5)
	for i := range machines {
		m := &machines[i]
		m.disk = 3*gigabyte + rng.Int64N(9*gigabyte)
		if quotas && rng.IntN(4) == 0 {
			m.quota = m.disk / 2
		}
		if zones > 0 {
			m.zone = fmt.Sprint("z", i%zones)
		}
	}
	return machines
}

// fill writes until the first member is full. It pauses once, to check that the moves end.
func (c *diskCluster) fill(ascending bool) {
	c.settle()
	crowding := c.view().Crowding(c.state.Shards[clusterstate.FirstShard])
	ideal, known := c.capacity().Remaining()
	require.True(c.t, known)
	for paused := false; !c.full(); c.step() {
		c.write(gigabyte/40, ascending)
		if !paused && c.written > ideal*7/10 {
			c.settle()
			paused = true
		}
	}
	share, copies := float64(c.written)/float64(ideal), float64(c.copied)/float64(c.written)/float64(c.replicas)
	c.t.Logf("filled %.2f of the capacity, and moved each byte %.2f times", share, copies)
	require.Greater(c.t, share, 0.8, "%+v", c.machines)
	require.Less(c.t, share, 1.03, "the capacity was underestimated")
	require.Less(c.t, copies, 1.5)
	c.settle()
	v := c.view()
	for _, d := range v.Map.Live() {
		require.Equal(c.t, crowding, v.Crowding(d), "shard %d is spread over fewer zones", d.Shard)
	}
}

func TestShardsFillFourFifthsOfTheCapacity(t *testing.T) {
	eachSeed(t, func(t *testing.T, rng *rand.Rand) {
		machines, replicas := randomMachines(rng, true), 3
		if len(machines) > 5 && rng.IntN(2) == 0 {
			replicas = 5
		}
		newDiskCluster(t, rng, replicas, machines).fill(rng.IntN(2) == 0)
	})
}

func TestTenantsFillFourFifthsOfTheCapacity(t *testing.T) {
	eachSeed(t, func(t *testing.T, rng *rand.Rand) {
		c := newDiskCluster(t, rng, 3, randomMachines(rng, false))
		for range 100 {
			c.addTenant()
		}
		c.fill(false)
	})
}

func TestClusterGrowsUnderFastWritesWithoutFillingADisk(t *testing.T) {
	eachSeed(t, func(t *testing.T, rng *rand.Rand) {
		next := func() machine { return machine{disk: 3*gigabyte + rng.Int64N(2*gigabyte)} }
		c, ascending := newDiskCluster(t, rng, 3, []machine{next(), next(), next()}), rng.IntN(2) == 0
		for c.written < 7*gigabyte {
			c.write(gigabyte/20, ascending)
			c.step()
			require.False(t, c.full(), "after %d bytes on %+v", c.written, c.machines)
			if left, _ := c.capacity().Remaining(); left < (left+c.written)*3/10 {
				c.join(next())
			}
		}
		c.settle()
	})
}

func TestTenantsAvoidADiskThatAnotherProgramFills(t *testing.T) {
	disk := machine{disk: 10 * gigabyte}
	c := newDiskCluster(t, rand.New(rand.NewPCG(1, 0)), 3, []machine{disk, disk, disk, disk})
	for range 20 {
		c.tenantBytes[c.addTenant().Number] = gigabyte / 10
	}
	c.settle()
	require.Zero(t, c.decisions, "a balanced cluster moves nothing")
	c.machines[0].disk = gigabyte * 3 / 2
	c.settle()
	require.Greater(t, c.measure().Disks[1].Free, c.machines[0].disk*2/5)
	_, tenantMember := clusterstate.TenantMemberOn(c.addTenant(), 1)
	require.Nil(t, tenantMember)
}
