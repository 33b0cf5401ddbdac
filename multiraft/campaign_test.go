package multiraft

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestRepeatedCampaignsAreOne: whoever takes over a group asks for a campaign again and again until
// it leads, and the votes may take longer than its patience.
func TestRepeatedCampaignsAreOne(t *testing.T) {
	c := newTestCluster(t, 3, slowElections)
	c.quickGroup(1, c.nodes[0])
	leader := c.propose(1, "before")
	next := c.other(leader)
	for _, n := range c.nodes {
		c.converged(1, []string{"before"}, n)
	}
	_, before, _ := leader.host.Leader(1)
	tick := time.NewTicker(100 * time.Microsecond)
	defer tick.Stop()
	eventually(t, "the other one leads", func() bool {
		for range 10 {
			<-tick.C
			require.NoError(t, next.host.Campaign(1))
		}
		return next.host.replica(1).leading.Load()
	})
	_, after, _ := next.host.Leader(1)
	require.LessOrEqual(t, after, before+2)
	require.Equal(t, next, c.propose(1, "after"))
}

// TestARequestToLeadIsNotLost: it comes while the replica applies what is committed, and is heard
// once that is done, long before the leader could ask again.
func TestARequestToLeadIsNotLost(t *testing.T) {
	c := newTestCluster(t, 3, slowElections)
	initial := map[uint64]uint64{1: 1, 2: 2, 3: 3}
	last, shard := c.nodes[2], tenantShard(1) // only a tenant's replica records when it hears a message
	m := &slow{memory: &memory{disk: &disk{path: filepath.Join(t.TempDir(), "slow")}}, applying: make(chan struct{}), goOn: make(chan struct{})}
	for _, n := range c.nodes[:2] {
		n.run(ReplicaConfig{Shard: shard, Initial: initial, QuickFirstElection: n.id == 1})
	}
	require.NoError(t, last.host.StartReplica(ReplicaConfig{Shard: shard, Replica: 3, Initial: initial}, func() StateMachine { return m }))
	leader := c.propose(shard, "before")
	require.NotSame(t, last, leader)
	<-m.applying
	require.NoError(t, leader.host.TransferLeader(shard, 3))
	// What is heard later was sent behind the request.
	sent := last.host.clock.ticks.Load() + 2
	eventually(t, "the request has arrived", func() bool { return last.host.replica(shard).quiescence.LastHeard() > sent })
	began := time.Now()
	m.goOn <- struct{}{}
	eventually(t, "it leads", func() bool { return last.host.replica(shard).leading.Load() })
	require.Less(t, time.Since(began), last.host.cfg.Election)
}
