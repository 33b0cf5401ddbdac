package manager

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// fakePlacement serves descriptors and records the commands that it receives.
type fakePlacement struct {
	shards   []*kvdpb.Descriptor
	commands chan *kvdpb.PlacementCommand
	// corrupt holds the corrupt replicas, by shard and member.
	corrupt   map[replicaID]bool
	sequencer uint64
}

func (p *fakePlacement) Shards() []*kvdpb.Descriptor   { return p.shards }
func (p *fakePlacement) Sequencer() uint64             { return p.sequencer }
func (p *fakePlacement) OwnersFollow() bool            { return true }
func (p *fakePlacement) Corrupt(s, m uint64) bool      { return p.corrupt[replicaID{s, m}] }
func (p *fakePlacement) Compacted() int64              { return 0 }
func (p *fakePlacement) Barrier(context.Context) error { return nil }

func (p *fakePlacement) Update(_ context.Context, c *kvdpb.PlacementCommand) (*kvdpb.PlacementResult, error) {
	p.commands <- c
	return &kvdpb.PlacementResult{}, nil
}

// noRaft is a fake Raft host that has no replicas.
type noRaft struct{ Raft }

func (noRaft) StartReplica(multiraft.ReplicaConfig, func() multiraft.StateMachine) error { return nil }
func (noRaft) StopReplica(context.Context, uint64, uint64) error                         { return nil }
func (noRaft) HasReplica(uint64, uint64) bool                                            { return false }

// The manager decided to abort a split whose child shard was reserved but not yet proposed. By the
// time the step runs, that decision is stale, so the reservation must not be aborted.
func TestManagerDoesNotAbortSplitOnStaleDecision(t *testing.T) {
	p := &fakePlacement{
		shards:   []*kvdpb.Descriptor{descriptor(2, 0, live), descriptor(3, 2, seeding)},
		commands: make(chan *kvdpb.PlacementCommand, 2),
	}
	m, err := New(withDefaults(Config{Member: 99, Incarnation: 1, Dir: t.TempDir(), Raft: noRaft{}, Placement: p}))
	require.NoError(t, err)
	m.begin(action{kind: abort, shard: 2, child: 3})
	m.begin(action{kind: confirm, shard: 3, replica: 1})
	require.NoError(t, m.Close(t.Context()))
	require.Empty(t, p.commands, "neither step is what a new look decides")
}

// readIndexRaft is a shard's Raft group whose linearizable reads return err.
type readIndexRaft struct {
	shard.Raft
	err error
}

func (r readIndexRaft) ReadIndex(context.Context) error { return r.err }

// A deposed owner may see the new owner's split reservation before it learns that it was deposed.
// It must not abort that reservation.
func TestDeposedOwnerDoesNotAbortSplit(t *testing.T) {
	for _, result := range []error{context.DeadlineExceeded, nil} { // cut off, or caught up and not the owner
		p := &fakePlacement{
			shards:   []*kvdpb.Descriptor{descriptor(2, 0, live), descriptor(3, 2, seeding)},
			commands: make(chan *kvdpb.PlacementCommand, 1),
		}
		bind := func(uint64) shard.Raft { return readIndexRaft{err: result} }
		m, err := New(withDefaults(Config{Member: 99, Incarnation: 1, Dir: t.TempDir(), Raft: noRaft{}, Bind: bind, Placement: p}))
		require.NoError(t, err)
		require.ErrorIs(t, m.perform(t.Context(), action{kind: abort, shard: 2, child: 3}), result)
		require.NoError(t, m.Close(t.Context()))
		require.Empty(t, p.commands)
	}
}

// A new split must not reuse the child shard that an earlier split reserved, because an abort of
// that reservation may be in flight.
func TestSplitWaitsForUnfinishedEarlierSplit(t *testing.T) {
	p := &fakePlacement{shards: []*kvdpb.Descriptor{descriptor(2, 0, live), descriptor(3, 2, seeding)}}
	m, err := New(withDefaults(Config{Member: 99, Incarnation: 1, Dir: t.TempDir(), Raft: noRaft{}, Placement: p}))
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = m.splits.reserve(ctx, 2, nil)
	require.ErrorContains(t, err, "still being split into shard 3")
	require.NoError(t, m.Close(t.Context()))
}

// A member that restarts during a merge decides to start the right shard, and then learns that the
// merge has removed it.
func TestManagerDoesNotStartShardRemovedByMerge(t *testing.T) {
	m, err := New(withDefaults(Config{Member: 99, Incarnation: 1, Dir: t.TempDir(), Raft: noRaft{}, Placement: &fakePlacement{}}))
	require.NoError(t, err)
	for _, a := range []action{{kind: start}, {kind: start, first: true}, {kind: lost}, {kind: seed}} {
		a.shard, a.replica = 3, 1
		require.NoError(t, m.perform(t.Context(), a), a.kind)
		_, running := m.Replica(a.shard)
		require.False(t, running, a.kind)
		require.False(t, m.Quarantined(a.shard), a.kind)
	}
	require.NoError(t, m.Close(t.Context()))
}

// replayingPlacement has no quorum. It lists shard 2 only after its log has been replayed.
type replayingPlacement struct {
	fakePlacement
	replayed atomic.Bool
}

func (p *replayingPlacement) Shards() []*kvdpb.Descriptor {
	if p.replayed.Load() {
		return []*kvdpb.Descriptor{descriptor(2, 0, live)}
	}
	return nil
}

func (p *replayingPlacement) Barrier(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

// A member that restarts without quorum may see a placement state that is older than its replica.
// The replica must start after the replay, because a snapshot may depend on it.
func TestRetirementEndsWithoutQuorumOnceTheReplicaIsListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &replayingPlacement{}
		m, err := New(withDefaults(Config{Member: 10, Incarnation: 1, Dir: t.TempDir(), Raft: noRaft{}, Placement: p}))
		require.NoError(t, err)
		defer func() { require.NoError(t, m.Close(t.Context())) }()
		ended := make(chan error, 1)
		go func() { ended <- m.perform(t.Context(), action{kind: retire, shard: 2, replica: 1}) }()
		synctest.Wait()
		require.Empty(t, ended)

		p.replayed.Store(true)
		m.Wake()
		synctest.Wait()
		require.Len(t, ended, 1)
		require.NoError(t, <-ended)
		removed, err := m.disk.marked(2, 1, markRemoved)
		require.NoError(t, err)
		require.False(t, removed)
	})
}

// withDefaults fills in the dependencies that a test has left out.
func withDefaults(cfg Config) Config {
	cfg.Logger, cfg.Seeds = zap.NewNop(), 64
	cfg.Impairment = func() string { return "" }
	cfg.QuarantineChanged, cfg.Changed = func(uint64) {}, func(uint64) {}
	cfg.CheckCapacity = func(context.Context, []uint64) error { return nil }
	if cfg.Alive == nil {
		cfg.Alive = func(uint64) bool { return true }
	}
	if cfg.Leaves == nil {
		cfg.Leaves = func(uint64) bool { return false }
	}
	if cfg.Overloaded == nil {
		cfg.Overloaded = func() bool { return false }
	}
	if cfg.Fitness == nil {
		cfg.Fitness = alwaysFit{}
	}
	return cfg
}

type alwaysFit struct{}

func (alwaysFit) Impaired() bool       { return false }
func (alwaysFit) Relieves(uint64) bool { return true }
func (alwaysFit) Accepts(uint64) bool  { return true }
