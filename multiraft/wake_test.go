package multiraft

import (
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/inside"
)

// slow is a state machine whose Apply blocks until the test releases it.
type slow struct {
	*memory
	applying, goOn chan struct{}
}

func (s *slow) Apply(entries []Entry) error {
	s.applying <- struct{}{}
	<-s.goOn
	return s.memory.Apply(entries)
}

// A replica opens even if its apply worker was busy with another group at its start, and the
// worker's periodic scan is disabled.
func TestReplicaOpensDespiteBusyApplyWorker(t *testing.T) {
	i := slices.IndexFunc(inside.Settings, func(s inside.Setting) bool { return s.Name == "NodeReloadMillisecond" })
	reload := inside.Settings[i]
	t.Cleanup(func() { *reload.At = reload.Changed })
	*reload.At = uint64(time.Hour)
	// Make ticks rare, because they can also wake the worker.
	const heartbeat = 8 * time.Second
	c := newTestCluster(t, 1, func(cfg *Config) { cfg.Heartbeat, cfg.Election = heartbeat, 10*heartbeat })
	n := c.nodes[0]
	m := &slow{memory: &memory{disk: &disk{path: filepath.Join(t.TempDir(), "slow")}}, applying: make(chan struct{}), goOn: make(chan struct{})}
	initial := map[uint64]uint64{n.id: n.id}
	rc := ReplicaConfig{Shard: 1, Replica: n.id, Initial: initial, QuickFirstElection: true}
	require.NoError(t, n.host.StartReplica(rc, func() StateMachine { return m }))
	eventually(t, "there is a leader", func() bool {
		return n.host.replica(1).leading.Load()
	})
	for i := range uint64(20) {
		// Choose a shard that has the same apply worker as shard 1.
		shard := 1 + (i+1)*applyWorkersFor(runtime.GOMAXPROCS(0))
		p, err := n.host.Propose(1, []byte("x"))
		require.NoError(t, err)
		<-m.applying
		c.group(shard, 1)
		began := time.Now()
		m.goOn <- struct{}{}
		require.Equal(t, Applied, p.Wait(c.ctx()).Kind)
		eventually(t, "the replica is open", func() bool { return n.host.replica(shard).ready.Load() })
		require.Less(t, time.Since(began), heartbeat/2)
	}
}

func TestOnlyDragonboatsEventLoopKeepsRunning(t *testing.T) {
	newTestCluster(t, 1, func(*Config) {})
	var stacks strings.Builder
	require.NoError(t, pprof.Lookup("goroutine").WriteTo(&stacks, 1))
	require.Contains(t, stacks.String(), "handleListenerEvents")
	require.NotContains(t, stacks.String(), "nodeMonitorMain")
	require.NotContains(t, stacks.String(), "tickWorkerMain")
}
