package clusterstate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// History that the backup has not stored is retained for one day, and then discarded.
func TestHistoryIsRetainedUntilBackedUp(t *testing.T) {
	s := historyState(t)
	where := "file:///mnt/backups"
	want(t, none, s.Apply(&kvdpb.PlacementCommand{Epoch: s.Own.Epoch, Command: &kvdpb.PlacementCommand_SetClusterSettings{
		SetClusterSettings: &kvdpb.SetClusterSettings{Version: s.Elastic.settingsVersion, Settings: &kvdpb.ClusterSettings{BackupTarget: &where}}}}))
	want(t, invalid, do(s, &kvdpb.NoteBackup{Storing: 1_000_000}))
	const stored, minute = 300, 60
	clock, released := int64(1_700_000_000), 0
	for m := int64(1); m <= 40*minute; m++ {
		clock += minute
		note(t, s, 10+m, clock)
		if 10+m == stored {
			want(t, none, do(s, &kvdpb.NoteBackup{Stored: stored, Storing: stored + 5}))
		}
		want(t, none, do(s, &kvdpb.CompactHistory{Revision: 10 + m}))
		want(t, none, do(s, &kvdpb.KeepHistory{Floor: s.View(nil, 1).NextFloor(time.Unix(clock, 0))}))
		switch behind := m - stored; {
		case behind > 2*minute && behind < 23*minute:
			require.LessOrEqual(t, floorOf(s), int64(stored+1), "the backup needs it")
		case behind > 26*minute:
			released++
			require.Greater(t, floorOf(s), int64(stored+1), "nobody waits for ever")
		}
	}
	require.Positive(t, released)
	// Once the history that the backup needs has been discarded, the backup no longer delays
	// discarding newer history.
	require.Less(t, 10+40*minute-floorOf(s), int64(3*minute))
}

func TestLateReportOfAFormerBackupWriterDoesNotReleaseHistory(t *testing.T) {
	// Below level 8, the result must stay the same as on members of older releases.
	for level, stored := range map[version.Level]int64{version.Level7: 8, version.Level8: 72} {
		s := historyState(t)
		s.Level = level
		report := func(revision int64) *kvdpb.NoteBackup {
			return do(s, &kvdpb.NoteBackup{Stored: revision, Included: &kvdpb.NoteBackup{Stored: revision}}).Backup
		}
		report(72)
		want(t, none, do(s, &kvdpb.CompactHistory{Revision: 67}))
		want(t, none, do(s, &kvdpb.KeepHistory{Floor: 67}))
		noted := report(8)
		require.Equal(t, stored, noted.Stored)
		require.Equal(t, stored, noted.Included.Stored)
		require.EqualValues(t, 66, report(66).Stored, "another target can continue from there")
	}
}

func TestBackupProgressIsPersisted(t *testing.T) {
	s := historyState(t)
	told := func(c *kvdpb.NoteBackup) []int64 {
		t.Helper()
		res := do(s, c)
		want(t, none, res)
		return []int64{res.Backup.GetStored(), res.Backup.GetStoring()}
	}
	require.Equal(t, []int64{0, 0}, told(&kvdpb.NoteBackup{}))
	require.Equal(t, []int64{50, 60}, told(&kvdpb.NoteBackup{Stored: 50, Storing: 60}))
	require.Equal(t, []int64{50, 60}, told(&kvdpb.NoteBackup{}))
	require.Equal(t, []int64{40, 60}, told(&kvdpb.NoteBackup{Stored: 40, Storing: 45}), "another place has less")
	again, err := StateFromProto(s.Proto())
	require.NoError(t, err)
	require.EqualValues(t, 60, again.backup.GetStoring())
	s.forgetBackup()
	require.Equal(t, []int64{0, 0}, told(&kvdpb.NoteBackup{}))
}

func TestBackupIDIsSetOnce(t *testing.T) {
	s := historyState(t)
	s.Level = version.Level4
	want(t, invalid, do(s, &kvdpb.NoteBackup{Id: 5}))
	s.Level = version.Level5
	want(t, none, do(s, &kvdpb.NoteBackup{Id: 5, Lines: 2, Storing: 60}))
	want(t, invalid, do(s, &kvdpb.NoteBackup{StartedMs: 1}))
	want(t, none, do(s, &kvdpb.NoteBackup{Id: 6, Lines: 1}))
	s.forgetBackup()
	noted := do(s, &kvdpb.NoteBackup{}).Backup
	require.Equal(t, []uint64{5, 2, 0}, []uint64{noted.Id, uint64(noted.Lines), uint64(noted.Storing)})
}

// A tenant that is included in its host cluster's backup records the progress of that backup
// separately. History that this backup has not stored is retained even if the tenant's
// history-seconds is 0.
func TestTenantHistoryIsRetainedUntilHostClusterBackupStoresIt(t *testing.T) {
	s := historyState(t)
	included := &kvdpb.NoteBackup{Included: &kvdpb.NoteBackup{Stored: 20, Storing: 25, Lines: 1}}
	s.Level = version.Level4
	want(t, invalid, do(s, included))
	s.Level = version.Level5
	want(t, none, do(s, included))
	noted := do(s, &kvdpb.NoteBackup{Stored: 50, Storing: 60}).Backup
	require.Equal(t, []int64{60, 25}, []int64{noted.Storing, noted.Included.Storing})

	want(t, none, s.Apply(&kvdpb.PlacementCommand{Epoch: s.Own.Epoch, Command: &kvdpb.PlacementCommand_SetClusterSettings{
		SetClusterSettings: &kvdpb.SetClusterSettings{
			Version: s.Elastic.settingsVersion, Settings: &kvdpb.ClusterSettings{HistorySeconds: new(uint32(0))},
		},
	}}))
	want(t, none, do(s, &kvdpb.CompactHistory{Revision: 40}))
	require.EqualValues(t, 20, floorOf(s))
	want(t, none, do(s, &kvdpb.NoteBackup{Included: &kvdpb.NoteBackup{Stored: 45}}))
	require.EqualValues(t, 40, floorOf(s))

	s.forgetBackup()
	noted = do(s, &kvdpb.NoteBackup{}).Backup.Included
	require.Equal(t, []int64{1, 0}, []int64{int64(noted.Lines), noted.Storing})
}

func TestRunningBackupKeepsItsFormatAtLevel8(t *testing.T) {
	for target, format := range map[string]string{"": "", "file:///mnt/backups": "prefer-etcd"} {
		s, old := historyState(t), &kvdpb.ClusterSettings{BackupTarget: &target}
		want(t, none, s.setSettings(&kvdpb.SetClusterSettings{Version: s.Elastic.settingsVersion, Settings: old}))
		concurrent := &kvdpb.SetClusterSettings{Version: s.Elastic.settingsVersion, Settings: old}
		want(t, none, do(s, &kvdpb.RaiseLevel{Level: uint32(version.Level8), Members: s.Everybody()}))
		s.setSettings(concurrent)
		require.Equal(t, format, s.Elastic.Settings.GetBackupFormat())
		require.NoError(t, CheckSettings(s.Elastic.Settings))
		require.Nil(t, old.BackupFormat, "earlier views share the old settings")
	}
}
