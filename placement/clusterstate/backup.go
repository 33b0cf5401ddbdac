package clusterstate

import (
	"cmp"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// The cluster state records the progress of the continuous backup, for three reasons:
//
//   - While the backup storage is unavailable, replicas keep the history that is not backed up yet,
//     for maxBackupHold at most.
//   - Before it writes a backup file, the writer records the file's last revision here. If the
//     backup storage has later revisions, they belong to another timeline: the cluster was
//     restarted from an older disk image or with --force-new-cluster.
//   - Clusters that were created with the same flags have the same cluster ID. From compatibility
//     level 5 on, each cluster records a random backup ID and its current timeline, so that it
//     never appends to another cluster's backup.
//
// A tenant can have a backup of its own and also be included in its host cluster's backup. The
// progress of each backup is recorded separately.

// maxBackupHold is the longest time that history is retained for a backup that has not stored it.
const maxBackupHold = 24 * time.Hour

// noteBackup records the progress of the cluster's own continuous backup and, for a tenant, of the
// host cluster's backup that includes it.
func (s *State) noteBackup(c *kvdpb.NoteBackup) *kvdpb.PlacementResult {
	switch {
	case s.Level < version.Level3:
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and the continuous backup needs level %d", s.Level, version.Level3)
	case s.Level < version.Level5 && (c.GetId() != 0 || c.GetLines() != 0 || c.GetIncluded() != nil):
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and backup ids need level %d", s.Level, version.Level5)
	}
	for _, n := range []*kvdpb.NoteBackup{c, c.GetIncluded()} {
		if s.Level < version.Level7 && (n.GetStartedMs() != 0 || n.GetMarkedLines() != 0) {
			return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and timeline markers need level %d", s.Level, version.Level7)
		}
		if min(n.GetStored(), n.GetStoring()) < 0 || max(n.GetStored(), n.GetStoring()) >= s.WindowEnd {
			return Reject(kvdpb.PlacementResult_INVALID, "a backup up to revision %d and %d", n.GetStored(), n.GetStoring())
		}
	}
	next := s.advanceBackup(s.backup, c)
	if included := s.advanceBackup(s.backup.GetIncluded(), c.GetIncluded()); proto.Size(included) > 0 {
		next.Included = included
	}
	if proto.Size(next) > 0 && !proto.Equal(next, s.backup) {
		s.backup, s.dirty.meta = next, true
	}
	return &kvdpb.PlacementResult{Backup: s.backup}
}

// advanceBackup returns the result of applying the progress report c to the recorded backup
// progress old.
func (s *State) advanceBackup(old, c *kvdpb.NoteBackup) *kvdpb.NoteBackup {
	stored := cmp.Or(c.GetStored(), old.GetStored())
	if s.Level >= version.Level8 && stored+1 < s.historyFloor {
		// A former writer's report can arrive late. Going back to its revision would look like a
		// gap, and the cluster would stop retaining history for the current writer.
		stored = max(stored, old.GetStored())
	}
	return &kvdpb.NoteBackup{
		Stored: stored, Storing: max(c.GetStoring(), old.GetStoring()),
		Id: cmp.Or(old.GetId(), c.GetId()), Lines: max(c.GetLines(), old.GetLines()),
		StartedMs: max(c.GetStartedMs(), old.GetStartedMs()), MarkedLines: max(c.GetMarkedLines(), old.GetMarkedLines()),
	}
}

// forgetBackup clears the recorded backup revisions, so that the next backup file starts a new
// timeline. It is used when a new cluster is forced, because the other members may have backed up
// revisions that the surviving member lacks.
func (s *State) forgetBackup() {
	old := s.backup
	if old == nil {
		return
	}
	next := &kvdpb.NoteBackup{Id: old.Id, Lines: old.Lines, MarkedLines: old.MarkedLines}
	if old.Included != nil {
		next.Included = &kvdpb.NoteBackup{Lines: old.Included.Lines, MarkedLines: old.Included.MarkedLines}
	}
	s.backup, s.dirty.meta = nil, true
	if proto.Size(next) > 0 {
		s.backup = next
	}
}

// BackupID returns the number that names the cluster's directories at the backup target, or 0 if
// none is recorded.
func (v *View) BackupID() uint64 { return v.backup.GetId() }

// BackupStored returns the last revision that every continuous backup of this cluster is known to
// have stored. ok is false if there is no backup. It is also false if the history that the backup
// needs has already been discarded. In both cases, no history must be kept for a backup.
func (v *View) BackupStored() (stored int64, ok bool) {
	return backupStored(v.backup, v.Settings, v.HistoryFloor())
}

func backupStored(noted *kvdpb.NoteBackup, settings *kvdpb.ClusterSettings, floor int64) (stored int64, ok bool) {
	// A tenant may be included in its host cluster's backup. Always keep history for that backup,
	// because the tenant's state does not show whether the backup is still enabled. After the
	// backup is disabled, the tenant keeps history unnecessarily, once, for up to a day
	// (maxBackupHold).
	all := []int64{noted.GetIncluded().GetStored()}
	if settings.GetBackupTarget() != "" {
		all = append(all, noted.GetStored())
	}
	for _, one := range all {
		if one > 0 && one+1 >= floor && (!ok || one < stored) {
			stored, ok = one, true
		}
	}
	return stored, ok
}

// BackupTimelines returns the number of the timeline that the cluster's continuous backup writes,
// plus one. It returns 0 if none is recorded.
func (v *View) BackupTimelines() uint32 { return v.backup.GetLines() }
