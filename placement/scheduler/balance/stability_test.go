package balance

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOverloadedMemberMayHaveNoShards(t *testing.T) {
	c, b := newCluster(4, overloadedCluster().Settings), New()
	c.Moves = anyMove
	for range 4 {
		c.add(1, 10, 3000)
	}
	c.Shards[0].Owner, c.Shards[0].Preferred, c.Shards[0].Automatic = 2, 2, true
	for i, cpu := range []float64{1, 0.92, 0.78, 0.81} {
		c.Members[i].CPU, c.Members[i].Requests = cpu, 3000
	}
	c.Shards[1].Preferred, c.Shards[2].Preferred, c.Shards[3].Preferred = 1, 1, 1
	require.NotPanics(t, func() { c.run(b, time.Minute) })
}

func TestOperatorsMoveOffTheLeaderStays(t *testing.T) {
	c, b := overloadedCluster(), New()
	c.Settings.MergeEmpty, c.Settings.UndoBytes, c.Settings.MergesPerMin = true, 100, 2
	c.run(b, overloadedFor+time.Second)
	c.Shards[1].SplitAutomatically = true
	c.eachMember(func(m *Member) { m.CPU = 0.05 })
	c.run(b, 48*time.Hour)
	require.Len(t, c.Shards, 1)
	c.Shards[0].Voters, c.Shards[0].Owner = []uint64{7, 2, 3}, 2 // kvctl shard move
	require.Empty(t, c.run(b, 5*time.Second))
}

func TestOneOfManyEqualTenantsRelievesTheMember(t *testing.T) {
	c, b := overloadedCluster(), New()
	c.Members[0].OtherTenants = 10.0 / 11
	decided := c.run(b, time.Minute)
	require.NotEmpty(t, decided)
	require.Equal(t, HandOver, decided[0].Kind)
}

func TestPiecesStayForMergeAfter(t *testing.T) {
	c, b := overloadedCluster(), New()
	c.Settings.MergeEmpty, c.Settings.UndoBytes, c.Settings.MergesPerMin, c.Settings.MergeAfter = true, 100, 2, 24*time.Hour
	c.run(b, overloadedFor+time.Second)
	c.Shards[1].SplitAutomatically = true
	c.eachMember(func(m *Member) { m.CPU = 0.35 })
	c.run(b, time.Hour)
	require.Equal(t, 2, len(c.Shards), "%v", c.log)
}

func TestTransactionsCauseNoCycleOfSplitsAndMerges(t *testing.T) {
	for name, cross := range map[string]func(time.Duration) bool{
		"steady":       func(time.Duration) bool { return true },
		"5s every 15m": func(n time.Duration) bool { return n%(15*time.Minute) == 0 },
	} {
		c, b := overloadedCluster(), New()
		c.Settings.MergeEmpty, c.Settings.UndoBytes, c.Settings.MergesPerMin = true, 100, 2
		n := map[Kind]int{}
		for c.Now < 6*time.Hour {
			k := float64(len(c.Shards))
			c.eachMember(func(m *Member) { m.CPU = 0.3 })
			for i := range c.Shards {
				s := &c.Shards[i]
				s.Writes, s.CrossShard, s.SplitAutomatically = 30_000/k, 0, i > 0
				if k > 1 && cross(c.Now) {
					s.CrossShard = 300 // 1% of all writes
				}
				c.Members[s.Owner-1].CPU += 0.45 / k
				for _, v := range s.Voters {
					c.Members[v-1].CPU += 0.25 / k
				}
			}
			for _, d := range c.run(b, time.Second) {
				n[d.Kind]++
			}
		}
		require.LessOrEqual(t, n[Merge], 4, "%s: %v", name, c.log)
	}
}

func TestBottleneckPointsToTheRulesForMoves(t *testing.T) {
	c, b := overloadedCluster(), New()
	c.Moves, c.Shards[0].WriteBytes = noMove, 50<<20
	c.eachMember(func(m *Member) { m.CPU = 0.1 })
	c.Members[0].Disk, c.Members[1].Disk, c.Members[2].Disk = 0.9, 0.9, 0.9
	c.run(b, time.Minute)
	require.Contains(t, b.Bottlenecks()[0].What, "balance-replicas")
}

func TestLoadThatOverloadsEveryDiskStays(t *testing.T) {
	c, b := overloadedCluster(), New()
	c.Shards[0].WriteBytes, c.Shards[0].Boundaries = 1<<20, nil
	for c.Now < 6*time.Hour {
		c.eachMember(func(m *Member) { m.CPU, m.Disk = 0.02, 0 })
		c.Shards[0].Owner = c.Shards[0].Voters[0]
		for _, v := range c.Shards[0].Voters {
			c.Members[v-1].Disk = 0.57
		}
		c.run(b, time.Second)
	}
	require.Empty(t, c.log)
}

// The leader's CPU is far slower than the others, and the load is constant.
func TestReturnsToASlowLeaderBecomeRare(t *testing.T) {
	c, b := overloadedCluster(), New()
	c.Shards[0].Boundaries = nil
	for c.Now < 6*time.Hour {
		c.eachMember(func(m *Member) { m.CPU, m.CPUs = 0.05, 4 })
		c.Members[0].CPUs = 1
		if c.Shards[0].Owner == 1 {
			c.Members[0].CPU = 0.9
		}
		c.run(b, time.Second)
	}
	require.Greater(t, len(c.log), 2)
	require.Less(t, len(c.log), 10, "%v", c.log)
}

// Three members. 400 range reads per second, of 2 ms each, load whichever member owns the shard.
func TestCostlyReadsAreNotPassedAround(t *testing.T) {
	c, b := newCluster(3, overloadedCluster().Settings), New()
	c.add(1, 10, 0)
	c.Shards[0].Reads = 400
	for c.Now < 6*time.Hour {
		c.eachMember(func(m *Member) { m.CPU, m.Requests = 0.1, 133 })
		c.Members[c.Shards[0].Owner-1].CPU = 0.9
		c.run(b, time.Second)
	}
	require.Empty(t, c.log)
}
