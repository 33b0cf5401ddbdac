package multiraft

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A replica that takes over a group calls Campaign repeatedly until it leads. Those calls must not
// restart an election whose votes are still in flight.
func TestRepeatedCampaignDoesNotRestartElection(t *testing.T) {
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

// A leadership transfer that arrives while the target is applying entries takes effect once they
// are applied, in less than an election timeout.
func TestLeaderTransferToBusyReplicaIsRetried(t *testing.T) {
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
	// A message that arrives after this tick was sent after the transfer request.
	sent := last.host.clock.ticks.Load() + 2
	eventually(t, "the request has arrived", func() bool { return last.host.replica(shard).quiescence.LastHeard() > sent })
	began := time.Now()
	m.goOn <- struct{}{}
	eventually(t, "it leads", func() bool { return last.host.replica(shard).leading.Load() })
	require.Less(t, time.Since(began), last.host.cfg.Election)
}
