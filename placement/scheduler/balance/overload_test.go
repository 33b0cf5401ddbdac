package balance

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var thirds = []Boundary{{[]byte("b"), 0.33}, {[]byte("c"), 0.5}, {[]byte("d"), 0.67}}

// overloadedCluster has nine members, and one shard that saturates its owner.
func overloadedCluster() *cluster {
	s := defaults
	s.SplitByLoad, s.SplitOverloaded, s.SplitsPerMin, s.HandOverPMin = false, true, 6, 12
	c := newCluster(9, s)
	c.add(1, 10, 30_000)
	c.Shards[0].Boundaries, c.Moves = thirds, anyMove
	for i, cpu := range []float64{1, 0.55, 0.55, 0.3, 0.3, 0.3, 0.3, 0.3, 0.3} {
		c.Members[i].CPU, c.Members[i].Requests = cpu, 3000
	}
	return c
}

func (c *cluster) eachMember(change func(*Member)) {
	for i := range c.Members {
		change(&c.Members[i])
	}
}

func TestSustainedOverloadSplitsTheBusiestShard(t *testing.T) {
	for name, change := range map[string]func(*cluster){
		"writes":         func(*cluster) {},
		"reads":          func(c *cluster) { c.Shards[0].Reads, c.Shards[0].Writes = 30_000, 0 },
		"container":      func(c *cluster) { c.eachMember(func(m *Member) { m.CPUs, m.MachineCPU, m.MachineCPUs = 0.5, 0.1, 64 }) },
		"direct clients": func(c *cluster) { c.Members[0].Requests, c.Members[0].DirectClients = 1e6, true },
		"busiest tenant": func(c *cluster) { c.Members[0].OtherTenants = 0.3 },
		"shared machines": func(c *cluster) {
			c.eachMember(func(m *Member) { m.CPU, m.CPUs, m.MachineCPU, m.MachineCPUs = m.CPU*0.7, 16, m.CPU, 16 })
		},
		"large values": func(c *cluster) {
			c.Shards[0].Writes, c.Shards[0].WriteBytes = 50, 50<<20
			c.eachMember(func(m *Member) { m.CPU = 0.1 })
			c.Members[0].Disk, c.Members[1].Disk, c.Members[2].Disk = 0.9, 0.9, 0.9
		},
	} {
		c, b := overloadedCluster(), New()
		change(c)
		require.Empty(t, c.run(b, overloadedFor), name)
		require.True(t, b.NeedsBoundaries(), name)
		decided := c.run(b, time.Second)
		require.Len(t, decided, 1, name)
		require.Equal(t, Split, decided[0].Kind, name)
		require.True(t, b.Held(c.Observation).Has(c.nextShard-1, 2), "%s: a piece is held before it is observed", name)
	}
}

func TestLoadThatCannotGainStaysAndIsExplained(t *testing.T) {
	for want, change := range map[string]func(*cluster){
		"shard 100 would not help, because one key": func(c *cluster) { c.Shards[0].Boundaries, c.Shards[0].Obstacle = nil, "one key" },
		"endpoints of all members":                  func(c *cluster) { c.Members[0].Requests = 1e6 },
		"transactions have recently used shard 100": func(c *cluster) { c.Shards[0].CrossShard = 3000 },
		"shard 100 has a preferred owner":           func(c *cluster) { c.Shards[0].Preferred = 1 },
		"split-by-load is off":                      func(c *cluster) { c.Settings.SplitOverloaded = false },
		"limit --shards":                            func(c *cluster) { c.Settings.MaxShards = 1 },
		"balance-owners is off":                     func(c *cluster) { c.Settings.BalanceOwners = false },
		"no other member has much spare capacity":   func(c *cluster) { c.eachMember(func(m *Member) { m.CPU = max(m.CPU, 0.75) }) },
		"95% of its machine CPU capacity": func(c *cluster) { // all members run on one machine
			c.eachMember(func(m *Member) { m.CPU, m.MachineCPU = m.CPU/4, 0.95 })
		},
	} {
		c, b := overloadedCluster(), New()
		change(c)
		require.Empty(t, c.run(b, time.Hour), want)
		require.NotEmpty(t, b.Bottlenecks(), want)
		require.Contains(t, b.Bottlenecks()[0].What, want)
		c.eachMember(func(m *Member) { m.CPU, m.MachineCPU = 0.1, 0.1 })
		c.run(b, time.Second)
		require.Empty(t, b.Bottlenecks(), want)
	}
}

func TestOverloadWithAnotherCauseIsIgnored(t *testing.T) {
	for name, change := range map[string]func(*cluster){
		"few requests":          func(c *cluster) { c.Shards[0].Writes = 20 },
		"other tenants":         func(c *cluster) { c.Members[0].OtherTenants = 1 },
		"another tenant's turn": func(c *cluster) { c.Members[0].Yields = true },
		"another program":       func(c *cluster) { c.Members[0].CPU, c.Members[0].MachineCPU = 0.05, 1 },
	} {
		c, b := overloadedCluster(), New()
		change(c)
		require.Empty(t, c.run(b, time.Hour), name)
		require.False(t, b.NeedsBoundaries(), name)
	}
}

func TestPausesRestartTheWaitButOneDipOrLateReportDoesNot(t *testing.T) {
	c, b := overloadedCluster(), New()
	busy := c.Members[0]
	for range 10 {
		require.Empty(t, c.run(b, overloadedFor))
		c.Members[0].CPU = 0.5
		require.Empty(t, c.run(b, 10*time.Second))
		c.Members[0] = busy
	}
	c.run(b, overloadedFor)
	c.Members[0].CPU = 0.5
	c.run(b, time.Second)
	require.True(t, b.NeedsBoundaries())
	c.Members[0] = Member{ID: 1, Connected: true, CPU: -1}
	require.Empty(t, c.run(b, time.Second))
	c.Members[0] = busy
	require.NotEmpty(t, c.run(b, time.Second))
}

func TestHotSpotThatEscapesEverySplitCausesFewSplits(t *testing.T) {
	c, b := overloadedCluster(), New()
	for c.Now < 12*time.Hour {
		for i := range c.Shards {
			c.Shards[i].Writes = 0
		}
		c.Shards[len(c.Shards)-1].Writes = 30_000
		c.run(b, time.Second)
		require.LessOrEqual(t, len(c.Shards), 2+int(c.Now/noReturnFor))
	}
	require.Len(t, c.Shards, 1+maxSplitsPerMember*len(c.Members))
}

func TestHotKeyMovesToALargerMachine(t *testing.T) {
	c, b := overloadedCluster(), New()
	c.Shards[0].Boundaries, c.Members[8].CPUs, c.Members[8].CPU = nil, 8, 0.05
	decided := c.run(b, overloadedFor+15*time.Second)
	require.Len(t, decided, 2)
	require.Equal(t, []Kind{Move, HandOver}, []Kind{decided[0].Kind, decided[1].Kind})
	require.EqualValues(t, 9, c.Shards[0].Owner)
}

func TestSmallPiecesAreMergedWhenTheOverloadHasEnded(t *testing.T) {
	c, b := overloadedCluster(), New()
	c.Settings.MergeEmpty, c.Settings.UndoBytes, c.Settings.MergesPerMin = true, 100, 2
	c.run(b, overloadedFor+time.Second)
	c.Shards[1].SplitAutomatically = true
	c.eachMember(func(m *Member) { m.CPU = 0.5 })
	require.Empty(t, c.run(b, time.Hour), "the load is still considerable")
	c.eachMember(func(m *Member) { m.CPU = 0.1 })
	require.Empty(t, c.run(b, calmFor))
	c.run(b, time.Minute)
	require.Len(t, c.Shards, 1)
}

func TestSplitKeysGiveEvenPiecesOrNone(t *testing.T) {
	require.Equal(t, [][]byte{[]byte("c")}, splitKeys(thirds, 2))
	require.Equal(t, [][]byte{[]byte("b"), []byte("d")}, splitKeys(thirds, 3))
	require.Equal(t, [][]byte{[]byte("b")}, splitKeys(thirds[:1], 3))
	require.Empty(t, splitKeys([]Boundary{{[]byte("a"), 0.2}}, 2))
}
