package manager

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func damagedManager(t *testing.T, alive func(uint64) bool, shards ...*kvdpb.Descriptor) (*Manager, *fakePlacement) {
	p := &fakePlacement{shards: shards, commands: make(chan *kvdpb.PlacementCommand, 8)}
	m, err := New(withDefaults(Config{Member: 20, Incarnation: 1, Dir: t.TempDir(), Raft: noRaft{}, Placement: p, Alive: alive}))
	require.NoError(t, err)
	return m, p
}

// A corrupt replica is rebuilt automatically if the other replicas have a quorum. A replica that is
// still joining, or never got its initial store from a split, is removed instead.
func TestCorruptReplicaIsRebuiltOrRemoved(t *testing.T) {
	joining := descriptor(5, 0, live)
	joining.Replicas[1].Joining = true
	gone := descriptor(6, 0, live)
	gone.Replicas[1].Replica = 9
	under := descriptor(7, 0, live)
	under.Replicas[1].Rebuild = true
	m, p := damagedManager(t, nil, descriptor(2, 0, live), descriptor(3, 2, live, 10, 30), descriptor(4, 2, live, 10, 20, 30), joining, gone, under)
	broke := errors.New("broke")
	for id := range uint64(6) {
		m.ReportCorruption(m.disk.store(id+2, 2), broke)
	}
	m.ReportCorruption("elsewhere/2-2", broke)
	m.repairs.advance(time.Now())
	m.runner.wg.Wait()
	close(p.commands)
	rebuilt, removed := map[uint64]bool{}, map[uint64]bool{}
	for c := range p.commands {
		if r := c.GetRebuildReplica(); r != nil {
			require.EqualValues(t, 2, r.Replica)
			rebuilt[r.Shard] = true
		} else {
			require.EqualValues(t, 2, c.GetRemoveReplica().GetReplica())
			removed[c.GetRemoveReplica().GetShard()] = true
		}
	}
	require.Equal(t, map[uint64]bool{2: true, 4: true}, rebuilt)
	require.Equal(t, map[uint64]bool{3: true, 5: true}, removed)
	_, known := m.repairs.damaged.Load(replicaID{6, 2})
	require.False(t, known, "its successor is another replica")
	require.NoError(t, m.Close(t.Context()))
}

func TestCorruptReplicaOfAMergedShardIsForgotten(t *testing.T) {
	m, _ := damagedManager(t, nil, descriptor(2, 0, live))
	m.repairs.reportCorruption(replicaID{3, 2}, errors.New("broke"))
	m.repairs.advance(time.Now())
	require.Zero(t, m.CorruptCount())
	require.NoError(t, m.Close(t.Context()))
}

// A corrupt replica is kept if too few others are alive, and repeated replacements back off.
func TestCorruptReplicaIsNotReplacedWithoutQuorumOrDuringBackoff(t *testing.T) {
	up := map[uint64]bool{10: true}
	m, p := damagedManager(t, func(id uint64) bool { return up[id] }, descriptor(2, 0, live))
	m.repairs.reportCorruption(replicaID{2, 2}, errors.New("broke"))
	try := func() {
		m.repairs.advance(time.Now().Add(time.Hour))
		m.runner.wg.Wait()
	}
	require.False(t, m.repairs.replaceable(2))
	try()
	require.Empty(t, p.commands)
	up[30] = true
	require.True(t, m.repairs.replaceable(2))
	try()
	require.Len(t, p.commands, 1)
	try()
	require.Len(t, p.commands, 1)
	now := time.Now()
	require.InDelta(t, repairFirst, m.repairs.waitsFor(2, now), float64(time.Second*5))
	for range 30 {
		m.repairs.noteRepair(2, now)
	}
	require.Equal(t, maxRepairDelay, m.repairs.waitsFor(2, now))
	require.Zero(t, m.repairs.waitsFor(3, now))
	require.NoError(t, m.Close(t.Context()))
}
