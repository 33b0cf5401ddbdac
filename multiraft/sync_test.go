package multiraft

import (
	"errors"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/lni/dragonboat/v4/raftpb"
	sm "github.com/lni/dragonboat/v4/statemachine"
	"github.com/stretchr/testify/require"
)

// backgroundDisk is a state machine whose syncs the test controls.
type backgroundDisk struct {
	*memory
	background func() error
	awaitSpace func()
	syncErr    error
	syncs      atomic.Int64
}

func (m *backgroundDisk) SyncInBackground() error { return m.background() }

func (m *backgroundDisk) Sync() error {
	m.syncs.Add(1)
	return errors.Join(m.syncErr, m.memory.Sync())
}

// start runs the state machine as the only replica of shard 1, and applies one entry.
func (m *backgroundDisk) start(t *testing.T) (*cluster, *replica) {
	c := newTestCluster(t, 1, func(cfg *Config) { cfg.AwaitSnapshotSpace = m.awaitSpace })
	n := c.nodes[0]
	m.memory = &memory{disk: &disk{filepath.Join(n.dir, "background")}}
	rc := ReplicaConfig{Shard: 1, Replica: n.id, Initial: map[uint64]uint64{n.id: n.id}, QuickFirstElection: true}
	require.NoError(t, n.host.StartReplica(rc, func() StateMachine { return m }))
	c.propose(1, "first")
	return c, n.host.replica(1)
}

func TestSnapshotIsRecordedAfterASyncThatDoesNotBlockWrites(t *testing.T) {
	var begun atomic.Int64
	finish := make(chan struct{})
	defer close(finish)
	m := &backgroundDisk{background: func() error {
		begun.Add(1)
		<-finish
		return nil
	}}
	c, r := m.start(t)
	for round := range int64(2) {
		before, done := r.snapshotIndex(), make(chan bool, 1)
		go func() { done <- r.host.compactor.snapshot(r, 0) }()
		eventually(t, "the sync begins", func() bool { return begun.Load() > round })
		c.propose(1, "during the sync")
		require.Equal(t, before, r.snapshotIndex())
		finish <- struct{}{}
		require.True(t, <-done)
		require.Greater(t, r.snapshotIndex(), before)
		require.Less(t, r.snapshotIndex(), r.applied.Load(), "the sync may have missed the last entry")
	}
	require.Zero(t, m.syncs.Load())
}

func TestSyncDecidesAfterAFailedBackgroundSync(t *testing.T) {
	fail := func() error { return errors.New("cannot flush") }
	m := &backgroundDisk{background: fail}
	_, r := m.start(t)
	require.True(t, r.host.compactor.snapshot(r, 0))
	require.EqualValues(t, 1, m.syncs.Load())

	_, r = (&backgroundDisk{background: fail, syncErr: ErrFailed}).start(t)
	logs := &logDB{r.host.logs.Load(), r.host}
	require.ErrorIs(t, logs.SaveSnapshots(snapshotRecord(r)), sm.ErrSnapshotStopped)
	require.True(t, r.failed.Load())
	require.Zero(t, r.snapshotIndex())
}

func TestSyncAfterAReceivedSnapshotIsNotDeferred(t *testing.T) {
	m := &backgroundDisk{}
	c, r := m.start(t)
	require.NoError(t, r.host.logs.Load().SaveSnapshots(snapshotRecord(r)))
	for range 2 {
		require.NoError(t, r.machine.Load().Sync())
		require.EqualValues(t, 1, m.syncs.Load(), "one sync covers the snapshot")
	}

	c.propose(1, "second")
	require.NoError(t, r.host.logs.Load().SaveSnapshots(snapshotRecord(r)))
	require.NoError(t, r.machine.Load().Sync())
	require.EqualValues(t, 2, m.syncs.Load())
}

func TestSnapshotThatAReceivedOneHasOvertakenIsRejected(t *testing.T) {
	c, r := (&backgroundDisk{background: func() error { return nil }}).start(t)
	logs, own := &logDB{r.host.logs.Load(), r.host}, snapshotRecord(r)
	c.propose(1, "second")
	require.NoError(t, logs.Store.SaveSnapshots(snapshotRecord(r)))
	require.ErrorIs(t, logs.SaveSnapshots(own), sm.ErrSnapshotStopped)
}

func TestSnapshotWaitsForDiskSpaceWithoutBlockingWrites(t *testing.T) {
	var waiting atomic.Bool
	space := make(chan struct{})
	defer close(space)
	c, r := (&backgroundDisk{background: func() error { return nil }, awaitSpace: func() {
		waiting.Store(true)
		<-space
	}}).start(t)
	r.host.compactor.schedule(r)
	eventually(t, "the snapshot waits", waiting.Load)
	c.propose(1, "meanwhile")
}

// A failed sync leaves the same files as a crash during the sync: a snapshot without a record.
func TestRestartReplaysTheLogAfterAnUnrecordedSnapshot(t *testing.T) {
	c, r := (&backgroundDisk{background: func() error { return ErrFailed }, syncErr: ErrFailed}).start(t)
	require.False(t, r.host.compactor.snapshot(r, 0))
	n := c.nodes[0]
	n.stop()
	n.start()
	n.run(ReplicaConfig{Shard: 1, Replica: n.id}) // this state machine is empty
	c.propose(1, "second")
	c.converged(1, []string{"first", "second"}, n)
	require.NoError(t, n.host.RequestSnapshot(c.ctx(), 1, true, 0))
}

// snapshotRecord returns the record of a snapshot with data, at the replica's applied index.
func snapshotRecord(r *replica) []raftpb.Update {
	applied := r.applied.Load()
	return []raftpb.Update{{ShardID: r.shard, ReplicaID: r.id, Snapshot: raftpb.Snapshot{Index: applied, OnDiskIndex: applied, Term: 1}}}
}
