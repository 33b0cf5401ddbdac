package multiraft

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

// heldMachine applies entries only while hold is unlocked.
type heldMachine struct {
	StateMachine
	hold *sync.Mutex
}

func (m heldMachine) Apply(entries []Entry) error {
	m.hold.Lock()
	defer m.hold.Unlock()
	return m.StateMachine.Apply(entries)
}

// The leader starts to confirm a read while it still counts the removed voter, which never
// responds. Raft does not evaluate that read again when the leader becomes the only voter, so
// ReadIndex has to retry it.
func TestReadIndexCompletesAfterLastOtherVoterIsRemoved(t *testing.T) {
	// Use a long election timeout, so that no election or request timeout can end the read.
	c := newTestCluster(t, 2, func(cfg *Config) { cfg.Election = time.Hour })
	leader, follower := c.nodes[0], c.nodes[1]
	var removed, roundStarted, learnerHeartbeat atomic.Bool
	var confirmed sync.Map
	transport := follower.host.transport
	transport.gate.Lock()
	deliver := transport.messages
	transport.messages = func(batch raftpb.MessageBatch) {
		for _, m := range batch.Requests {
			if m.Type == raftpb.Heartbeat && m.To == 3 {
				learnerHeartbeat.Store(true)
			}
			// A heartbeat that confirms a read carries the read's ID in its Hint field.
			if m.Type == raftpb.Heartbeat && m.Hint != 0 {
				if _, old := confirmed.LoadOrStore(m.Hint, true); !old && removed.Load() {
					roundStarted.Store(true)
				}
			}
		}
		deliver(batch)
	}
	transport.gate.Unlock()
	var hold sync.Mutex
	initial := map[uint64]uint64{1: 1, 2: 2}
	follower.run(ReplicaConfig{Shard: 1, Initial: initial})
	held := heldMachine{&memory{disk: &disk{t.TempDir() + "/machine"}}, &hold}
	rc := ReplicaConfig{Shard: 1, Replica: 1, Initial: initial, QuickFirstElection: true}
	require.NoError(t, leader.host.StartReplica(rc, func() StateMachine { return held }))
	require.Same(t, leader, c.propose(1, "first"))
	m, err := leader.host.Membership(c.ctx(), 1)
	require.NoError(t, err)

	hold.Lock()
	release := sync.OnceFunc(hold.Unlock)
	defer release()
	_, err = leader.host.Propose(1, []byte("held"))
	require.NoError(t, err)
	c.converged(1, []string{"first", "held"}, follower)
	ctx, done := c.ctx(), make(chan error, 2)
	go func() { done <- leader.host.RemoveReplica(ctx, 1, 2, m.ConfigChangeID) }()
	eventually(t, "the follower has applied its removal", func() bool { return !follower.host.Running(1) })
	removed.Store(true)
	go func() { done <- leader.host.ReadIndex(ctx, 1) }()
	eventually(t, "the round has started", roundStarted.Load)
	release()
	require.NoError(t, <-done)
	require.NoError(t, <-done)

	// The abandoned read must not stay pending, or the leader would send no heartbeats to learners.
	require.NoError(t, leader.host.AddNonVoting(ctx, 1, 3, 2, leader.changeID(1)))
	eventually(t, "the leader sends heartbeats to a new learner", learnerHeartbeat.Load)
}
