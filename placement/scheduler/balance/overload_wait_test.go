package balance

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// waitingCluster has three members with 16 cores each, and shards with 1,000 writes per second that
// the first member owns.
func waitingCluster(shards int) *cluster {
	s := defaults
	s.SplitByLoad, s.SplitOverloaded, s.SplitsPerMin, s.HandOverPMin = false, true, 6, 12
	c := newCluster(3, s)
	for i := range shards {
		c.add(1, 10, 1000)
		c.Shards[i].Boundaries = thirds
	}
	c.eachMember(func(m *Member) { m.CPU, m.CPUs, m.MachineCPU, m.MachineCPUs, m.Requests = 0.01, 16, 0.1, 16, 1000 })
	return c
}

// measureCPU sets the members' CPU use from their shards. Each member waits for the given number of
// seconds per second of CPU time.
func (c *cluster) measureCPU(waits ...float64) {
	for i := range c.Members {
		m := &c.Members[i]
		used := 0.2 + c.load(m.ID)/10_000
		m.CPU, m.CPUWait = used/m.CPUs, used*waits[i]
	}
}

func TestMemberThatWaitsForCPUIsRelieved(t *testing.T) {
	for name, tt := range map[string]struct {
		machines [3]float64
		waits    []float64
	}{
		"busy neighbor":              {[3]float64{1, 0.1, 0.1}, []float64{10, 0.1, 0.1}},
		"limit of a parent cgroup":   {[3]float64{0.1, 0.1, 0.1}, []float64{10, 0.1, 0.1}},
		"small share of one machine": {[3]float64{1, 1, 1}, []float64{50, 1, 1}},
		"idle machines wait as well": {[3]float64{1, 0.1, 0.1}, []float64{1.5, 0.5, 0.5}},
	} {
		c, b := waitingCluster(4), New()
		c.eachMember(func(m *Member) { m.MachineCPU = tt.machines[m.ID-1] })
		c.measureCPU(tt.waits...)
		require.Empty(t, c.run(b, overloadedFor), name)
		decided := c.run(b, time.Second)
		require.NotEmpty(t, decided, name)
		require.Equal(t, HandOver, decided[0].Kind, name)
		require.Contains(t, decided[0].Why, "waiting for a CPU", name)
		for c.Now < time.Hour {
			c.measureCPU(tt.waits...)
			for _, d := range c.run(b, time.Second) {
				require.Less(t, c.Now, 2*time.Minute, "%s: %v", name, d)
			}
		}
		require.Less(t, c.load(1), 4000.0, name)
	}
}

func TestEveningOutOwnersGivesNothingBackToAMemberThatWaited(t *testing.T) {
	c, b := waitingCluster(12), New()
	c.Settings.OwnersFollow = false
	for i := range c.Shards {
		c.Shards[i].Owner = uint64(i%3 + 1)
	}
	for c.Now < noReturnFor {
		c.measureCPU(10, 0.1, 0.1)
		for _, d := range c.run(b, time.Second) {
			require.NotEqualValues(t, 1, d.Member, d.Why)
		}
	}
	require.Less(t, c.load(1), 4000.0)
}

func TestMemberAtItsLimitIsJudgedAlikeWithAndWithoutWaitingTimes(t *testing.T) {
	old, c := overloadedCluster(), overloadedCluster()
	c.eachMember(func(m *Member) { m.CPUWait = m.CPU / 10 })
	c.Members[0].CPUWait = 3
	want := old.run(New(), overloadedFor+time.Second)
	require.NotEmpty(t, want)
	require.Equal(t, want, c.run(New(), overloadedFor+time.Second))
}

// The leader waits longest, but only because it has the most work.
func TestNothingMovesIfAllMembersWaitAlike(t *testing.T) {
	for _, wait := range []float64{1, 2, 5, 50} {
		c, b, random := waitingCluster(4), New(), rand.New(rand.NewPCG(1, 2))
		c.eachMember(func(m *Member) { m.MachineCPU = 1 })
		noisy := func() float64 { return wait * (0.5 + 1.5*random.Float64()) }
		for c.Now < time.Hour {
			c.measureCPU(noisy(), noisy(), noisy())
			require.Empty(t, c.run(b, time.Second), wait)
		}
		c.measureCPU(2*wait, 2*wait, 2*wait)
		require.Empty(t, c.run(b, time.Minute), wait)
		require.Regexp(t, "^waits for a CPU .*: no other member has much spare capacity", b.Bottlenecks()[0].What)
	}
}

func TestNothingMovesToAMemberThatWaitsItself(t *testing.T) {
	c, b := waitingCluster(4), New()
	c.eachMember(func(m *Member) { m.CPU, m.MachineCPU, m.CPUWait = 0.5/m.CPUs, 1, 0.6 })
	c.Members[0].CPU, c.Members[0].CPUWait = 0.1/16, 1.2
	require.Empty(t, c.run(b, time.Hour))
}

func TestShortOrSlightWaitForCPUIsNoOverload(t *testing.T) {
	c, b := waitingCluster(4), New()
	c.Members[0].MachineCPU = 1
	c.run(b, time.Minute)
	c.measureCPU(10, 0, 0)
	require.Empty(t, c.run(b, overloadedFor), "the machine was busy before, but the waiting is new")
	c.Members[0].CPU, c.Members[0].MachineCPU, c.Members[0].CPUWait = 0.5, 0.5, 1
	require.Empty(t, c.run(b, time.Hour), "eight threads run for each that waits")
	require.Empty(t, b.Bottlenecks())
}

func TestShardWithASlowStageIsSplitNextToIdleCores(t *testing.T) {
	for _, members := range []int{1, 3} {
		c, b := waitingCluster(1), New()
		c.Members, c.Shards[0].Voters = c.Members[:members], c.Shards[0].Voters[:members]
		c.Shards[0].Wait = 0.9
		require.Empty(t, c.run(b, overloadedFor))
		require.True(t, b.NeedsBoundaries())
		decided := c.run(b, time.Second)
		require.Len(t, decided, 1)
		require.Equal(t, Decision{Kind: Split, Shard: 100, Key: []byte("c"), MoreKeys: [][]byte{},
			Why: "it has 1000 writes per second, which wait for the shard 90% of the time"}, decided[0])

		c.Settings.MergeEmpty, c.Settings.UndoBytes, c.Settings.MergesPerMin = true, 100, 2
		c.Shards[0].Wait, c.Shards[1].Wait, c.Shards[1].SplitAutomatically = 0.45, 0.45, true
		require.Empty(t, c.run(b, time.Hour), "a merged shard would wait again")
		c.Shards[0].Wait, c.Shards[1].Wait = 0.1, 0.1
		c.run(b, calmFor+time.Minute)
		require.Len(t, c.Shards, 1)
	}
}

func TestOwnerWhoseShardsAllWaitGivesSomeAway(t *testing.T) {
	c, b := waitingCluster(3), New()
	for c.Now < time.Hour {
		for i := range c.Shards { // the stage is shared, and handles 2,500 writes per second
			c.Shards[i].Wait = min(c.load(c.Shards[i].Owner)/2500, 1)
		}
		c.run(b, time.Second)
	}
	require.Len(t, c.log, 2)
	require.Equal(t, []float64{1000, 1000, 1000}, []float64{c.load(1), c.load(2), c.load(3)})
}

func TestWaitingShardThatCannotGainStaysAndIsExplained(t *testing.T) {
	for want, change := range map[string]func(*cluster){
		"because one key":       func(c *cluster) { c.Shards[0].Boundaries, c.Shards[0].Obstacle = nil, "one key" },
		"no key divides":        func(c *cluster) { c.Shards[0].Boundaries = []Boundary{{[]byte("a"), 0.1}} },
		"transactions":          func(c *cluster) { c.Shards[0].CrossShard = 1000 },
		"has a preferred owner": func(c *cluster) { c.Shards[0].Preferred = 1 },
		"split-by-load is off":  func(c *cluster) { c.Settings.SplitOverloaded = false },
		"limit --shards":        func(c *cluster) { c.Settings.MaxShards = 1 },
	} {
		c, b := waitingCluster(1), New()
		c.Shards[0].Wait = 0.9
		change(c)
		require.Empty(t, c.run(b, time.Hour), want)
		require.Len(t, b.Bottlenecks(), 1, want)
		require.Regexp(t, "^owns shard 100, whose writes wait 90% of the time: .*"+want, b.Bottlenecks()[0].What)
	}
}

func TestShardThatWaitsForAnotherReasonIsNotSplit(t *testing.T) {
	for name, change := range map[string]func(*cluster){
		"stuck":                 func(c *cluster) { c.Shards[0].Writes = 0 },
		"saturated machine":     func(c *cluster) { c.eachMember(func(m *Member) { m.MachineCPU = 1 }) },
		"followers' disks":      func(c *cluster) { c.Members[1].Disk, c.Members[2].Disk = 0.9, 0.9 },
		"another tenant's turn": func(c *cluster) { c.Members[0].Yields = true },
	} {
		c, b := waitingCluster(1), New()
		c.Shards[0].Wait = 0.9
		change(c)
		require.Empty(t, c.run(b, time.Hour), name)
	}
}

func TestWaitThatNoSplitRemovesCausesFewSplits(t *testing.T) {
	c, b := waitingCluster(1), New()
	c.Shards[0].Wait = 0.9
	c.Settings.BalanceOwners = false
	for c.Now < time.Hour {
		for _, d := range c.run(b, time.Second) { // put each piece next to its parent
			last := len(c.Shards) - 1
			parent := slices.IndexFunc(c.Shards, func(s Shard) bool { return s.ID == d.Shard })
			c.Shards = slices.Insert(c.Shards[:last], parent+1, c.Shards[last])
		}
	}
	require.Empty(t, c.run(b, time.Hour))
	require.LessOrEqual(t, len(c.Shards), 1+maxSplitsPerMember*len(c.Members))
	require.Contains(t, b.Bottlenecks()[0].What, "earlier splits")
}
