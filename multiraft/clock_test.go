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
	"github.com/kvd-io/kvd/multiraft/quiesce"
)

// tenantShard returns a shard ID that belongs to the tenant with the given number.
func tenantShard(cluster uint64) uint64 { return cluster<<32 | (cluster + 1) }

func (n *testNode) quiescent(shard uint64) bool {
	n.host.clock.mu.Lock()
	defer n.host.clock.mu.Unlock()
	return n.host.replica(shard).quiescence.State().Quiescent()
}

func (c *cluster) awaitQuiescent(shard uint64) {
	c.t.Helper()
	for _, n := range c.nodes {
		eventually(c.t, "the replica is quiescent", func() bool { return n.quiescent(shard) })
	}
}

func TestOnlyTenantReplicasThatHaveSeenALeaderMayQuiesce(t *testing.T) {
	for name, c := range map[string]struct {
		shard, leader          uint64
		noPreVote, justStarted bool
		role                   quiesce.Role
	}{
		"leader":            {shard: tenantShard(1), leader: 1, role: quiesce.Leader},
		"follower":          {shard: tenantShard(1), leader: 2, role: quiesce.Follower},
		"no leader":         {shard: tenantShard(1), role: quiesce.Leaderless},
		"host cluster":      {shard: 2, leader: 2, role: quiesce.Exempt},
		"without pre-votes": {shard: tenantShard(1), leader: 2, noPreVote: true, role: quiesce.Exempt},
		"just started":      {shard: tenantShard(1), justStarted: true, role: quiesce.Exempt},
	} {
		r := &replica{host: &Host{cfg: Config{PreVote: !c.noPreVote}}, shard: c.shard, id: 1}
		r.elected.Store(!c.justStarted)
		require.Equal(t, c.role, r.role(&leadership{LeaderEvent: LeaderEvent{Leader: c.leader}}), name)
	}
}

// Idle groups that get fewer ticks must still replace their leader, both if only the leader's
// replica stops and if its whole member stops.
func TestQuiescentGroupsReplaceAFailedLeader(t *testing.T) {
	c := newTestCluster(t, 3, nil)
	first := c.nodes[0]
	for cluster := uint64(1); cluster <= phases; cluster++ {
		c.group(tenantShard(cluster), 3)
	}
	for cluster := uint64(1); cluster <= phases; cluster++ {
		c.lead(tenantShard(cluster), first, first.id)
	}
	c.awaitQuiescent(tenantShard(1))
	require.NoError(t, first.host.StopReplica(c.ctx(), tenantShard(1), first.id))
	require.NotEqual(t, first.id, c.propose(tenantShard(1), "silent").id)

	c.awaitQuiescent(tenantShard(phases))
	first.stop()
	for cluster := uint64(1); cluster <= phases; cluster++ {
		require.NotEqual(t, first.id, c.propose(tenantShard(cluster), "lost").id)
	}
}

// An idle group accepts a burst of proposals and reads that is far larger than its initial queues,
// and applies the proposals in order. It does so again after the queues have shrunk.
func TestReplicaQueuesGrowForBurstOfProposalsAndReads(t *testing.T) {
	c := newTestCluster(t, 3, func(cfg *Config) { cfg.Heartbeat, cfg.Election = 50*time.Millisecond, 500*time.Millisecond })
	shard := tenantShard(1)
	c.group(shard, 3)
	var want []string
	for range 2 {
		leader := c.leader(shard)
		c.awaitQuiescent(shard)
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

// Dragonboat's own clock must be disabled, because additional ticks would break read leases.
// Request timeouts must still use the real tick length.
func TestDragonboatClockIsDisabled(t *testing.T) {
	c := newTestCluster(t, 1, func(cfg *Config) { cfg.Heartbeat, cfg.Election = time.Millisecond, 10*time.Millisecond })
	h := c.nodes[0].host
	require.EqualValues(t, 2, h.nh.NodeHostConfig().RTTMillisecond)
	h.clock.mu.Lock() // stops kvd's clock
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
