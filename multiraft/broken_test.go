package multiraft

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftpb"
	sm "github.com/lni/dragonboat/v4/statemachine"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/version"
)

// After ErrFailed, only Close is called on the state machine, and the process does not exit.
func TestBrokenStateMachineGetsNoFurtherCalls(t *testing.T) {
	f := &failing{fmt.Errorf("half of it is gone: %w", ErrFailed)}
	m, fatal := adapted(f)
	_, err := m.Update([]sm.Entry{{Index: 1}})
	require.NoError(t, err)
	require.True(t, m.r.failed.Load())
	f.err = errors.New("asked again")
	_, err = m.Update([]sm.Entry{{Index: 2}})
	require.NoError(t, err)
	require.NoError(t, m.Sync())
	_, err = m.PrepareSnapshot()
	require.ErrorIs(t, err, sm.ErrSnapshotStopped)
	rest := strings.NewReader("a snapshot")
	require.NoError(t, m.RecoverFromSnapshot(rest, nil))
	require.Zero(t, rest.Len())
	require.Empty(t, *fatal)

	m, fatal = adapted(&failing{ErrFailed})
	require.ErrorIs(t, m.SaveSnapshot(capture{hold: &hold{}}, io.Discard, nil), sm.ErrSnapshotStopped)
	require.False(t, m.r.failed.Load(), "what cannot be read may be applied to")
	require.Empty(t, *fatal)
}

// fragile is a state machine whose Apply returns ErrFailed while broken is set.
type fragile struct {
	*memory
	broken atomic.Bool
}

func (f *fragile) Apply(entries []Entry) error {
	if f.broken.Load() {
		return ErrFailed
	}
	return f.memory.Apply(entries)
}

// The log keeps the entries that a broken state machine skipped, and they are applied after a
// restart. A state machine that needs truncated entries is rejected with ErrGap.
func TestLogKeepsEntriesSkippedByBrokenStateMachine(t *testing.T) {
	c := newTestCluster(t, 1, nil)
	n := c.nodes[0]
	disk := &disk{n.dir + "/machine"}
	f := &fragile{memory: &memory{disk: disk}}
	require.NoError(t, n.host.StartReplica(ReplicaConfig{Shard: 1, Replica: 1, Initial: map[uint64]uint64{1: 1}, QuickFirstElection: true},
		func() StateMachine { return f }))
	propose := func(cmd string) (o Outcome) {
		eventually(t, "it leads", func() bool {
			p, err := n.host.Propose(1, []byte(cmd))
			if err == nil {
				o = p.Wait(c.ctx())
			}
			return err == nil
		})
		return o
	}
	require.Equal(t, Applied, propose("before").Kind)
	require.NoError(t, n.host.RequestSnapshot(c.ctx(), 1, true, 0))
	f.broken.Store(true)
	require.Equal(t, Unknown, propose("skipped").Kind)
	_, err := n.host.Propose(1, []byte("no more"))
	require.ErrorIs(t, err, ErrNotLeader)
	require.ErrorIs(t, n.host.ReadIndex(c.ctx(), 1), ErrFailed)
	require.Error(t, n.host.RequestSnapshot(c.ctx(), 1, true, 0), "it would cut what is still needed")
	require.NoError(t, n.host.StopReplica(c.ctx(), 1, 1))

	applied, none := f.mu.state.Applied, uint64(0)
	again := &memory{disk: disk}
	create := func() StateMachine { return again }
	require.ErrorIs(t, n.host.StartReplica(ReplicaConfig{Shard: 1, Replica: 1, Contains: &none}, create), ErrGap)

	// A replica whose state machine cannot be opened still votes, and can even be elected.
	require.NoError(t, n.host.StartReplica(ReplicaConfig{Shard: 1, Replica: 1, Failed: true, QuickFirstElection: true}, create))
	eventually(t, "it is elected", func() bool { leader, _, known := n.host.Leader(1); return known && leader == 1 })
	_, err = n.host.Propose(1, []byte("no more"))
	require.ErrorIs(t, err, ErrNotLeader)
	require.NoError(t, n.host.StopReplica(c.ctx(), 1, 1))
	require.Empty(t, again.commands())

	require.NoError(t, n.host.StartReplica(ReplicaConfig{Shard: 1, Replica: 1, Contains: &applied}, create))
	eventually(t, "it caught up", func() bool { return len(again.commands()) == 2 })
	require.Equal(t, []string{"before", "skipped"}, again.commands())
}

// A failed write to the Raft log must exit the process with an error message. Otherwise Dragonboat
// would panic on the error, and the member would not report why it exits.
func TestFailedLogWriteExitsTheProcess(t *testing.T) {
	n := newTestCluster(t, 1, func(cfg *Config) {
		cfg.Level = func() version.Level { return version.Level4 }
		cfg.FS = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileWriteAt && strings.HasSuffix(op.Path, ".cmds") {
				return errorfs.ErrInjected
			}
			return nil
		}))
	}).nodes[0]
	// Restart the node, so that the large command below goes to a separate command file. A reopened
	// log has not measured its sync time yet, so it uses those files however slow the disk is.
	n.stop()
	n.start()
	h := n.host
	var ended error
	h.end = func(err error) { ended = err }
	large := raftpb.Update{ShardID: 1, ReplicaID: 1, EntriesToSave: []raftpb.Entry{{Index: 1, Term: 1, Cmd: make([]byte, 1<<20)}}}
	require.Error(t, (&logDB{h.logs.Load(), h}).SaveRaftState([]raftpb.Update{large}, 1))
	require.ErrorIs(t, ended, errorfs.ErrInjected)
}
