package multiraft

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// After all members restart, each tenant's group elects its previous leader.
func TestPreviousLeadersAreReelectedAfterRestart(t *testing.T) {
	const clusters = 12
	c := newTestCluster(t, 3, func(cfg *Config) { cfg.Heartbeat, cfg.Election = 200*time.Millisecond, 4*time.Second })
	home := func(cluster uint64) *testNode { return c.nodes[cluster%3] }
	for cluster := uint64(1); cluster <= clusters; cluster++ {
		c.quickGroup(tenantShard(cluster), home(cluster))
		require.Equal(t, home(cluster).id, c.propose(tenantShard(cluster), "before").id)
	}
	for _, n := range c.nodes {
		n.stop()
	}
	for _, n := range c.nodes {
		n.start()
	}
	for cluster := uint64(1); cluster <= clusters; cluster++ {
		for _, n := range c.nodes {
			n.run(ReplicaConfig{Shard: tenantShard(cluster)})
		}
	}
	for cluster := uint64(1); cluster <= clusters; cluster++ {
		require.Equal(t, home(cluster).id, c.propose(tenantShard(cluster), "after").id, "cluster %d", cluster)
		c.converged(tenantShard(cluster), []string{"before", "after"}, c.nodes...)
	}
}

// Dragonboat's workers are told of a tenant's restarted replica only at the next tick. The replica
// must also open if the start of another replica makes some workers find it earlier.
func TestDragonboatWorkersAreNotifiedOfRestartedReplicasInBatches(t *testing.T) {
	c := newTestCluster(t, 1, nil)
	n := c.nodes[0]
	const clusters = 20
	for cluster := uint64(1); cluster <= clusters; cluster++ {
		c.group(tenantShard(cluster), 1)
		require.NoError(t, n.host.StopReplica(c.ctx(), tenantShard(cluster), n.id))
	}
	n.stop()
	n.start()
	n.host.restarts.mu.Lock()
	letGo := sync.OnceFunc(n.host.restarts.mu.Unlock)
	defer letGo()
	started := make(chan struct{})
	go func() {
		defer close(started)
		n.run(ReplicaConfig{Shard: tenantShard(1)})
	}()
	never(t, "it is open", 200*time.Millisecond, func() bool { r := n.host.replica(tenantShard(1)); return r != nil && r.ready.Load() })
	letGo()
	<-started
	for cluster := uint64(2); cluster <= clusters; cluster++ {
		n.run(ReplicaConfig{Shard: tenantShard(cluster)})
		c.group(cluster, 1) // a host cluster group, whose start is announced immediately
	}
	for cluster := uint64(1); cluster <= clusters; cluster++ {
		c.propose(tenantShard(cluster), "open")
	}
}

// A replica stops by itself once it has applied its own removal.
func TestRemovedReplicaStopsItself(t *testing.T) {
	c := newTestCluster(t, 3, nil)
	c.group(1, 3)
	leader := c.propose(1, "first")
	// The leader always applies its own removal, but may stop before it responds, so ignore the
	// error.
	_ = leader.host.RemoveReplica(c.ctx(), 1, leader.id, leader.changeID(1))
	eventually(t, "it has ended", func() bool { return !leader.host.Running(1) })
}
