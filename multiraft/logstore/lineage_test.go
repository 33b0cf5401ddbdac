package logstore

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/lineage"
)

func newLineage(member uint64) *lineage.Table {
	return lineage.New(member, func(uint64) bool { return false })
}

func openWithLineage(t *testing.T, fs vfs.FS) (*Store, *lineage.Table) {
	table := newLineage(1)
	s, err := Open(Options{Dir: "log", FS: fs, Lineage: table, MemtableBytes: 1 << 20})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s, table
}

func encoded(table *lineage.Table) []byte {
	b, _ := table.AppendChanges(nil, 0)
	return b
}

func TestRolledBackLogIsDetectedButPowerLossIsAccepted(t *testing.T) {
	fs, peer := vfs.NewCrashableMem(), newLineage(2)
	s, table := openWithLineage(t, fs)
	// The third batch is too large for a memtable.
	for i, count := range []uint64{1, 1, 20000, 1} {
		before := fs.CrashClone(vfs.CrashCloneCfg{})
		update := raftpb.Update{ShardID: uint64(i + 1), ReplicaID: 1, EntriesToSave: entries(1, 1, count)}
		require.NoError(t, s.SaveRaftState([]raftpb.Update{update}, uint64(1+i%2)))
		require.NoError(t, peer.Merge(1, encoded(table)))

		_, restored := openWithLineage(t, before)
		require.Equal(t, &lineage.Conflict{Member: 1, Stop: true}, restored.Merge(2, encoded(peer)))
		_, restarted := openWithLineage(t, fs.CrashClone(vfs.CrashCloneCfg{}))
		require.NoError(t, restarted.Merge(2, encoded(peer)))
	}

	// Simulate a downgrade and an upgrade: a release that ignores the lineage table writes to the
	// store in between. That must not look like a rollback.
	fs = fs.CrashClone(vfs.CrashCloneCfg{})
	older := open(t, fs)
	require.NoError(t, older.RemoveNodeData(3, 1))
	require.NoError(t, older.Close())
	_, upgraded := openWithLineage(t, fs)
	require.NoError(t, upgraded.Merge(2, encoded(peer)))
}

func TestLogPositionsOfPeersAreSavedAfterCommitWithoutFurtherWrites(t *testing.T) {
	fs, peer, restoredPeer := vfs.NewCrashableMem(), newLineage(2), newLineage(2)
	s, table := openWithLineage(t, fs)
	peer.Begin(1)
	require.NoError(t, restoredPeer.Load(encoded(peer)))
	restoredPeer.Begin(2)
	peer.Synced(2)
	require.NoError(t, table.Merge(2, encoded(peer)))
	version := table.Version()
	require.NoError(t, s.SaveRaftState([]raftpb.Update{{ShardID: 1, ReplicaID: 1, CommittedEntries: entries(1, 1, 1)}}, 1))
	require.Eventually(t, func() bool { return s.lineage.saved.Load() == version }, time.Minute, time.Millisecond)
	require.Equal(t, version, table.Version(), "storing the table must not change it")

	_, restarted := openWithLineage(t, fs.CrashClone(vfs.CrashCloneCfg{}))
	require.Equal(t, &lineage.Conflict{Member: 2}, restarted.Merge(2, encoded(restoredPeer)))
}
