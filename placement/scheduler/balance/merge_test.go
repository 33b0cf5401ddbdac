package balance

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func merging() Settings {
	s := defaults
	s.MergeSmall, s.MergeBytes, s.MergeAfter, s.MergesPerMin = true, 400, 10*time.Minute, 1
	return s
}

func TestSmallIdleAdjacentShardsAreMerged(t *testing.T) {
	c, b := newCluster(3, merging()), New()
	for range 6 {
		c.add(1, 60, 0)
	}
	require.Empty(t, c.run(b, 9*time.Minute), "they must be cold for a while")
	c.run(b, 3*time.Hour)
	total := int64(0)
	for i, s := range c.Shards {
		total += s.Bytes
		if i > 0 {
			require.Greater(t, c.Shards[i-1].Bytes+s.Bytes, int64(250), "a quarter of what is split")
		}
	}
	require.EqualValues(t, 360, total)
	require.Less(t, len(c.Shards), 4)
	require.Empty(t, c.run(b, time.Hour), "it settles")
}

func TestShardsAreNotMergedIfLargeBusyOrUnableToShareMembers(t *testing.T) {
	for name, spoil := range map[string]func(c *cluster){
		"off":            func(c *cluster) { c.Settings.MergeSmall = false },
		"warm":           func(c *cluster) { c.Shards[1].Writes = 2 },
		"much read":      func(c *cluster) { c.Shards[1].Reads = 200 },
		"large":          func(c *cluster) { c.Shards[1].Bytes = 200 },
		"busy":           func(c *cluster) { c.Shards[0].Busy = true },
		"nobody's":       func(c *cluster) { c.Shards[0].Owner = 0 },
		"of the dead":    func(c *cluster) { c.Shards[0].Voters, c.Members[3].Alive = []uint64{1, 2, 4}, false },
		"fewer replicas": func(c *cluster) { c.Shards[1].Voters = []uint64{1, 2} },
	} {
		c, b := newCluster(4, merging()), New()
		c.Settings.BalanceOwners, c.Settings.SplitByLoad = false, false
		c.add(1, 60, 0)
		c.add(1, 60, 0)
		spoil(c)
		for _, d := range c.run(b, time.Hour) {
			require.NotEqual(t, Merge, d.Kind, name)
		}
	}
}

// Adjacent shards on different members are merged if the left shard's members can receive the right
// shard's replicas.
func TestAdjacentShardsOnDifferentMembersAreMerged(t *testing.T) {
	s := merging()
	s.BalanceOwners = false
	c, b := newCluster(7, s), New()
	c.add(1, 60, 0)
	c.add(3, 60, 0)
	c.add(5, 60, 0)
	c.run(b, time.Hour)
	require.Len(t, c.Shards, 1)
	require.Equal(t, []uint64{1, 2, 3}, c.Shards[0].Voters)
	require.Empty(t, c.run(b, time.Hour))
}

func TestShardsAreNotMergedIfReplicasWouldSpanFewerZones(t *testing.T) {
	c, b := newCluster(3, merging()), New()
	c.add(1, 60, 0)
	c.add(1, 60, 0)
	c.Shards[0].Crowding = 1
	require.Empty(t, c.run(b, time.Hour))
	c.Shards[0].Crowding = 0
	require.Len(t, c.run(b, time.Hour), 1)
}

func TestOnlyTheBalancersEmptyShardsAreMergedByDefault(t *testing.T) {
	for name, change := range map[string]func(c *cluster){
		"merged":               func(*cluster) {},
		"off":                  func(c *cluster) { c.Settings.MergeEmpty = false },
		"an operator's split":  func(c *cluster) { c.Shards[1].SplitAutomatically = false },
		"an operator's owner":  func(c *cluster) { c.Shards[1].Preferred = 1 },
		"has keys":             func(c *cluster) { c.Shards[1].Empty = false },
		"has much history":     func(c *cluster) { c.Shards[1].TotalBytes = 500 },
		"in use":               func(c *cluster) { c.Shards[1].Writes = 2 },
		"would be split again": func(c *cluster) { c.Settings.MaxBytes = 905 },
		"a full disk":          func(c *cluster) { c.Moves = fixedMoves{} },
	} {
		c := newCluster(3, merging())
		c.Settings.MergeSmall, c.Settings.MergeEmpty = false, true
		c.add(1, 900, 5)
		c.add(1, 10, 0)
		c.Shards[0].TotalBytes, c.Shards[1].TotalBytes = 900, 10
		c.Shards[1].Empty, c.Shards[1].SplitAutomatically = true, true
		change(c)
		c.run(New(), time.Hour)
		require.Equal(t, name == "merged", len(c.Shards) == 1, name)
	}
}
