package multiraft

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/peer"
)

// These tests cover the filters that need running groups. Package filter has the unit tests.

// A lagging follower catches up without further writes, and without waiting for heartbeats, which
// are 4 seconds apart here.
func TestLaggingReplicaCatchesUpWithoutFurtherWrites(t *testing.T) {
	c := newTestCluster(t, 3, func(cfg *Config) { cfg.Heartbeat, cfg.Election = 2*time.Second, 20*time.Second })
	c.quickGroup(1, c.nodes[0])
	want := []string{"first"}
	leader := c.propose(1, want[0])
	lagging := c.other(leader)
	c.converged(1, want, lagging)
	lagging.stop()
	for i := range 30 {
		// Each entry is large enough to need its own message.
		want = append(want, fmt.Sprintf("%d %01100000d", i, i))
		c.propose(1, want[len(want)-1])
	}
	lagging.start()
	lagging.run(ReplicaConfig{Shard: 1})
	c.converged(1, want, lagging)
}

// If an append could not be sent, the leader is notified when the member reconnects, even without
// heartbeats.
func TestLostAppendIsRetriedAfterReconnect(t *testing.T) {
	c := newTestCluster(t, 2, nil)
	here, other := c.nodes[0], c.nodes[1]
	way, err := here.host.transport.GetConnection(c.ctx(), address(other.id))
	require.NoError(t, err)
	other.stop()
	eventually(t, "the connection is lost", func() bool { return here.mesh.Lost(other.id, peer.ChannelRaft) })
	require.NoError(t, way.SendMessageBatch(raftpb.MessageBatch{DeploymentId: testClusterID, Requests: []raftpb.Message{
		{Type: raftpb.Replicate, ShardID: 1, From: 1, To: 2, Term: 1},
	}}))
	require.Zero(t, here.host.Stats().Repeated)
	other.start()
	eventually(t, "the leader is told", func() bool { return here.host.Stats().Repeated == 1 })
}

// A sole voter commits an entry before it has synced it. Its learner must not apply the entry until
// then.
func TestLearnerAppliesEntryOnlyAfterSoleVoterHasSyncedIt(t *testing.T) {
	var disk sync.RWMutex
	c := newTestCluster(t, 2, func(cfg *Config) {
		if cfg.MemberID != 1 {
			return
		}
		cfg.FS = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".log") {
				disk.RLock()
				defer disk.RUnlock()
			}
			return nil
		}))
	})
	leader, learner := c.nodes[0], c.nodes[1]
	c.group(1, 1)
	c.propose(1, "first")
	require.NoError(t, leader.host.AddNonVoting(c.ctx(), 1, 2, 2, leader.changeID(1)))
	applied := learner.run(ReplicaConfig{Shard: 1, Join: true, NonVoting: true})
	c.propose(1, "second")
	c.converged(1, []string{"first", "second"}, learner)

	disk.Lock()
	thaw := sync.OnceFunc(disk.Unlock)
	defer thaw()
	_, err := leader.host.Propose(1, []byte("unsynced"))
	require.NoError(t, err)
	require.Never(t, func() bool { return len(applied.commands()) > 2 }, 500*time.Millisecond, 5*time.Millisecond)
	thaw()
	c.converged(1, []string{"first", "second", "unsynced"}, leader, learner)
}

// A follower with a blocked state machine stays within the backlog limit and does not slow down the
// group. It catches up once it is unblocked.
func TestFollowerThatCannotApplyKeepsUnappliedEntriesWithinMemoryLimit(t *testing.T) {
	const limit, size = 64 << 10, 20 << 10
	c := newTestCluster(t, 3, nil)
	c.group(1, 3)
	leader := c.propose(1, "first")
	slow := c.other(leader)
	c.converged(1, []string{"first"}, c.nodes...)
	slow.host.filters.Backlog.Limit = limit
	machine := slow.machine(1)
	machine.mu.Lock()
	want := []string{"first"}
	for i := range 20 {
		cmd := string(append([]byte{byte('a' + i)}, make([]byte, size)...))
		want = append(want, cmd)
		require.Equal(t, leader, c.propose(1, cmd))
		require.LessOrEqual(t, slow.host.filters.Backlog.Bytes(), int64(limit))
	}
	eventually(t, "entries are turned away", func() bool { return slow.host.Stats().Deferred > 0 })
	machine.mu.Unlock()
	c.converged(1, want, c.nodes...)
	eventually(t, "the backlog is empty", func() bool { return slow.host.filters.Backlog.Bytes() == 0 })
}
