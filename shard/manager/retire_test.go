package manager

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// fullDiskRaft stops a replica only once the disk has space.
type fullDiskRaft struct {
	noRaft
	full func() bool
}

func (r fullDiskRaft) StopReplica(ctx context.Context, _, _ uint64) error {
	for r.full() && timeutil.Sleep(ctx, time.Second) {
	}
	return ctx.Err()
}

func TestRetirementNeedsNoFreeSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		table := filepath.Join(StoreDir(dir, 2, 1), "data-0", "000005.sst")
		require.NoError(t, os.MkdirAll(filepath.Dir(table), 0o700))
		require.NoError(t, os.WriteFile(table, nil, 0o600))
		full := func() bool {
			_, err := os.Stat(table)
			return err == nil
		}
		engine, err := mvcc.NewEngine(mvcc.EngineOptions{NoBackground: true, DiskFull: full})
		require.NoError(t, err)
		defer engine.Close()
		m, err := New(withDefaults(Config{Member: 10, Incarnation: 1, Dir: dir, Engine: engine, Raft: fullDiskRaft{full: full}, Placement: &fakePlacement{}}))
		require.NoError(t, err)
		defer func() { require.NoError(t, m.Close(t.Context())) }()

		ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
		defer cancel()
		require.NoError(t, m.perform(ctx, action{kind: retire, shard: 2, replica: 1}))
		require.NoDirExists(t, StoreDir(dir, 2, 1))
	})
}

// blockedPlacement is the state of a member whose Raft log cannot be written.
type blockedPlacement struct{ fakePlacement }

func (*blockedPlacement) Barrier(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestAnotherMembersDescriptorsRetireOnlyReplicasThatHaveLeftForGood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		for _, p := range []replicaID{{2, 4}, {3, 4}, {4, 4}, {5, 4}, {6, 4}} {
			require.NoError(t, os.MkdirAll(StoreDir(dir, p.shard, p.replica), 0o700))
		}
		engine, err := mvcc.NewEngine(mvcc.EngineOptions{NoBackground: true})
		require.NoError(t, err)
		defer engine.Close()
		// The local state still lists the replica of shard 2. For the others, the manager waits for
		// a linearizable read.
		leaving := []*kvdpb.Replica{{Replica: 4, Member: 10, Leaving: true}}
		p := &blockedPlacement{fakePlacement{shards: []*kvdpb.Descriptor{{Shard: 2, NextReplica: 5, Replicas: leaving}}}}
		m, err := New(withDefaults(Config{Member: 10, Incarnation: 1, Dir: dir, Engine: engine, Raft: noRaft{}, Placement: p}))
		require.NoError(t, err)
		defer func() { require.NoError(t, m.Close(t.Context())) }()
		m.Start()
		synctest.Wait()

		m.RetireDropped([]*kvdpb.Descriptor{
			{Shard: 2, NextReplica: 6},
			{Shard: 3, NextReplica: 5},
			{Shard: 4, NextReplica: 5, Replicas: leaving},
			{Shard: 5, NextReplica: 4}, // older than the replica
		})
		synctest.Wait()
		left, err := m.disk.stores()
		require.NoError(t, err)
		require.Equal(t, map[replicaID]bool{{4, 4}: true, {5, 4}: true, {6, 4}: true}, left)
	})
}
