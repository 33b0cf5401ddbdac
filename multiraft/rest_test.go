package multiraft

import (
	"fmt"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/inside"
)

// further is the id of a group of the cluster with that number.
func further(cluster uint64) uint64 { return cluster<<32 | (cluster + 1) }

func (n *testNode) rests(shard uint64) bool {
	n.host.clock.mu.Lock()
	defer n.host.clock.mu.Unlock()
	return n.host.replica(shard).rest.rests
}

func (c *cluster) awaitRest(shard uint64) {
	c.t.Helper()
	for _, n := range c.nodes {
		eventually(c.t, "the replica rests", func() bool { return n.rests(shard) })
	}
}

func TestPace(t *testing.T) {
	const now, election = 100, 5
	for name, c := range map[string]struct {
		shard, leader, heard, news, every uint64
		noPreVote, strained, started      bool
	}{
		"a leader":               {shard: further(1), leader: 1, heard: now - 4, every: 3},
		"a follower":             {shard: further(1), leader: 2, heard: now - 4, every: 5},
		"of the first cluster":   {shard: 2, leader: 2, heard: now, every: 1},
		"without a leader":       {shard: further(1), heard: now, every: 1},
		"that hears nothing":     {shard: further(1), leader: 2, heard: now - 5, every: 1},
		"a leader that is alone": {shard: further(1), leader: 1, heard: now - 5, every: 1},
		"with news":              {shard: further(1), leader: 2, heard: now, news: now - 10, every: 1},
		"without pre-votes":      {shard: further(1), leader: 2, heard: now, noPreVote: true, every: 1},
		"a strained leader":      {shard: further(1), leader: 1, news: now, strained: true, every: 3},
		"a strained follower":    {shard: further(1), leader: 2, news: now, strained: true, every: 5},
		"a strained candidate":   {shard: further(1), news: now, strained: true, every: 3},
		"strained, at its start": {shard: further(1), strained: true, started: true, every: 1},
		"strained, of the first": {shard: 2, leader: 2, strained: true, every: 1},
	} {
		r := &replica{host: &Host{cfg: Config{PreVote: !c.noPreVote}}, shard: c.shard, id: 1}
		r.leader.Store(&leadership{LeaderEvent: LeaderEvent{Leader: c.leader}})
		r.elected.Store(!c.started)
		r.rest.rests = true
		r.rest.heard.Store(c.heard)
		r.rest.news.Store(c.news)
		require.Equal(t, c.every, r.pace(now, election, c.strained), name)
	}
}

func TestStrain(t *testing.T) {
	const tick, election = 200 * time.Millisecond, 5
	var s strain
	round := func(strike uint64, takes time.Duration, awake int) bool {
		at := time.Duration(strike) * tick
		s.tick(1<<1, at)
		s.round(0, at+time.Millisecond, tick) // another worker's says nothing
		s.tick(1<<1, at+takes-time.Millisecond)
		s.round(1, at+takes, tick)
		s.look(strike, election, awake)
		return s.holds.Load()
	}
	require.False(t, round(1, tick/10, 2000), "it keeps up")
	require.False(t, round(2, tick, manyAwake-1), "ticks are not what it is late with")
	require.False(t, round(3, tick/10, 2000))
	require.True(t, round(4, tick/2, manyAwake))
	require.True(t, round(3+restAfter*election, tick/10, 0))
	require.False(t, round(4+restAfter*election, tick/10, 2000))
}

// TestGroupsAtRest elect another leader when theirs falls silent, although its member goes on, and
// when its member is lost.
func TestGroupsAtRest(t *testing.T) {
	c := newTestCluster(t, 3, nil)
	first := c.nodes[0]
	for cluster := uint64(1); cluster <= phases; cluster++ {
		c.group(further(cluster), 3)
	}
	for cluster := uint64(1); cluster <= phases; cluster++ {
		c.lead(further(cluster), first, first.id)
	}
	c.awaitRest(further(1))
	require.NoError(t, first.host.StopReplica(c.ctx(), further(1), first.id))
	require.NotEqual(t, first.id, c.propose(further(1), "silent").id)

	c.awaitRest(further(phases))
	first.stop()
	for cluster := uint64(1); cluster <= phases; cluster++ {
		require.NotEqual(t, first.id, c.propose(further(cluster), "lost").id)
	}
}

// TestQueuesFollowTheNeed: a group that has rested takes far more at once than its short queues
// hold, in order, and again after they were shortened.
func TestQueuesFollowTheNeed(t *testing.T) {
	c := newTestCluster(t, 3, func(cfg *Config) { cfg.Heartbeat, cfg.Election = 50*time.Millisecond, 500*time.Millisecond })
	shard := further(1)
	c.group(shard, 3)
	var want []string
	for range 2 {
		leader := c.leader(shard)
		c.awaitRest(shard)
		var proposals []Proposal
		for range 20 * inside.ShortQueue {
			want = append(want, fmt.Sprint(len(want)))
			p, err := leader.host.Propose(shard, []byte(want[len(want)-1]))
			require.NoError(t, err)
			proposals = append(proposals, p)
		}
		var readers sync.WaitGroup
		errs := make([]error, len(proposals))
		ctx := c.ctx()
		for i := range errs {
			readers.Go(func() { errs[i] = leader.host.ReadIndex(ctx, shard) })
		}
		readers.Wait()
		for i, p := range proposals {
			require.NoError(t, errs[i])
			require.Equal(t, Applied, p.Wait(ctx).Kind)
		}
		c.converged(shard, want, c.nodes...)
	}
}

// TestOnlyOneClockTicks: read leases would not hold if Dragonboat's ticked as well. And requests
// end in ticks of the real length.
func TestOnlyOneClockTicks(t *testing.T) {
	c := newTestCluster(t, 1, func(cfg *Config) { cfg.Heartbeat, cfg.Election = time.Millisecond, 10*time.Millisecond })
	h := c.nodes[0].host
	require.EqualValues(t, 2, h.nh.NodeHostConfig().RTTMillisecond)
	h.clock.mu.Lock() // it stands still
	m := &memory{disk: &disk{filepath.Join(t.TempDir(), "machine")}}
	started := make(chan error, 1)
	go func() {
		started <- h.StartReplica(ReplicaConfig{Shard: 1, Replica: 1, Initial: map[uint64]uint64{1: 1}}, func() StateMachine { return m })
	}()
	assert.Never(t, func() bool { _, _, known := h.Leader(1); return known }, 50*h.cfg.Election, h.cfg.Election)
	h.clock.mu.Unlock()
	require.NoError(t, <-started)
	c.leader(1)
}
