package multiraft

import (
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// slowDisk is a state machine whose SyncInBackground blocks until letGo is closed.
type slowDisk struct {
	*memory
	flushing, letGo chan struct{}
	syncs           atomic.Int64
}

func (m *slowDisk) SyncInBackground() error {
	select {
	case m.flushing <- struct{}{}:
	case <-m.letGo:
	}
	<-m.letGo
	return nil
}

func (m *slowDisk) Sync() error {
	m.syncs.Add(1)
	return m.memory.Sync()
}

func TestPeriodicFlushDoesNotBlockWrites(t *testing.T) {
	c := newTestCluster(t, 1, func(cfg *Config) { cfg.flushEvery = 10 * time.Millisecond })
	n := c.nodes[0]
	m := &slowDisk{memory: &memory{disk: &disk{filepath.Join(n.dir, "slow")}}, flushing: make(chan struct{}), letGo: make(chan struct{})}
	defer close(m.letGo)
	rc := ReplicaConfig{Shard: 1, Replica: n.id, Initial: map[uint64]uint64{n.id: n.id}, QuickFirstElection: true}
	require.NoError(t, n.host.StartReplica(rc, func() StateMachine { return m }))
	select {
	case <-m.flushing:
	case <-time.After(time.Minute):
		t.Fatal("the state machine is not flushed")
	}
	c.propose(1, "meanwhile")
	// If Dragonboat's periodic sync were enabled, it would have called Sync at the start.
	require.Zero(t, m.syncs.Load())
}
