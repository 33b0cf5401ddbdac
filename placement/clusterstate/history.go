package clusterstate

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// Two revisions define the retained history:
//
//   - The compaction revision is the oldest revision that clients can read through etcd's API, even
//     if the replicas still hold older versions.
//   - The history floor is the oldest revision that replicas keep. It is at or below the compaction
//     revision, and it is the value that is written to the shards' logs. kvdpb's History service
//     can read down to the floor.
//
// Below compatibility level 3 the two are equal. They are also equal on the standby of a
// migration, while a NOSPACE alarm is active, and if the setting history-seconds is 0. From level 5
// on, that setting does not discard changes that the continuous backup has not stored.
//
// A recovery compacts the store although no client has asked for that, possibly after a long
// outage. From level 11 on, the floor therefore stands still for history-seconds after a recovery,
// and a NOSPACE alarm raises it only after a further compaction.

// HistoryFloor is the oldest revision that replicas keep, which is at or below CompactRevision.
func (v *View) HistoryFloor() int64 {
	if v.level < version.Level3 {
		return v.CompactRevision
	}
	return v.historyFloor
}

// Times returns the timestamps of the retained revisions.
func (v *View) Times() Times { return v.times }

// HistoryKept returns how long history is retained below the compaction revision.
func HistoryKept(s *kvdpb.ClusterSettings) time.Duration {
	return time.Duration(OrDefault(s.HistorySeconds, defaultHistory)) * time.Second
}

// MaxTimestampInterval returns the longest interval between recorded revision timestamps. The
// interval grows with the history retention period, to limit the number of timestamps.
func MaxTimestampInterval(s *kvdpb.ClusterSettings) time.Duration {
	return max(time.Second, HistoryKept(s)/pointsKept)
}

// TimestampInterval returns how often revision timestamps are recorded now: every second, unless
// they would outgrow their limit within the history retention period.
func (v *View) TimestampInterval() time.Duration {
	if len(v.times.blocks) < maxTimeBlocks/2 {
		return time.Second
	}
	return MaxTimestampInterval(v.Settings)
}

const (
	// pointsKept is the approximate maximum number of revision timestamps that are kept for the
	// history retention period.
	pointsKept = 3 * 24 * 60 * 60
	// These constants limit how much history is discarded at once, because garbage collecting
	// versions costs more than writing them did. The limit is measured in revision timestamps. One
	// step discards the history of at most 120 timestamps (stepPoints), or of 1/64 of all
	// timestamps (stepShare) if that is more.
	stepPoints = 120
	stepShare  = 64
)

// NextFloor returns the next value for the history floor, the oldest revision that replicas keep.
// It returns the current floor if the floor should not rise.
//
// The floor depends on the age of revisions, which is computed so that clock changes do little
// harm:
//   - Setting the clock back does not change a revision's age, because the age is the sum of the
//     intervals between all later revision timestamps.
//   - Setting the clock forward makes all earlier history look old. However, the floor rises only
//     in limited steps, so most of that history is still kept for about the normal time.
func (v *View) NextFloor(now time.Time) int64 {
	floor := v.HistoryFloor()
	if floor >= v.CompactRevision {
		return floor
	}
	if r := v.lastRecovery; r != nil && now.Sub(time.UnixMilli(r.UnixMillis)).Abs() < HistoryKept(v.Settings) {
		return floor
	}
	next := v.floorAfter(HistoryKept(v.Settings), now)
	if stored, held := v.BackupStored(); held && next > stored {
		next = max(floor, min(next, max(stored, v.floorAfter(maxBackupHold, now))))
	}
	return next
}

// floorAfter returns the next history floor (the oldest revision that replicas keep), given that
// history must be retained for the duration kept.
func (v *View) floorAfter(kept time.Duration, now time.Time) int64 {
	floor := v.HistoryFloor()
	moments := slices.Collect(v.times.All())
	first := slices.IndexFunc(moments, func(m PointInTime) bool { return m.Revision > floor })
	if first < 0 {
		return floor
	}
	left, later := kept.Milliseconds(), now.UnixMilli()
	for i := len(moments) - 1; i >= first; i-- {
		left -= max(later-moments[i].UnixMillis, 0)
		later = moments[i].UnixMillis
		if left <= 0 {
			i = min(i, first+max(stepPoints, len(moments)/stepShare))
			return max(floor, min(moments[i].Revision, v.CompactRevision))
		}
	}
	return floor
}

// keepHistory applies a KeepHistory command. It records a revision timestamp and raises the history
// floor, the oldest revision that replicas keep.
func (s *State) keepHistory(c *kvdpb.KeepHistory) *kvdpb.PlacementResult {
	switch {
	case s.Level < version.Level3:
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and history needs level %d", s.Level, version.Level3)
	case c.GetRevision() < 0 || c.GetRevision() >= s.WindowEnd || c.GetUnixMillis() < 0:
		return Reject(kvdpb.PlacementResult_INVALID, "revision %d at %d ms", c.GetRevision(), c.GetUnixMillis())
	}
	if newest, _ := s.times.Newest(); c.Revision > newest.Revision {
		s.addTimestamp(PointInTime{c.Revision, c.UnixMillis})
	}
	s.raiseFloor(min(c.GetFloor(), s.compactRevision))
	s.trimTimes()
	return applied()
}

func (s *State) addTimestamp(m PointInTime) {
	times, block := s.times.with(m)
	s.times = times
	s.dirty.times[block.Revision] = block
}

func (s *State) raiseFloor(to int64) {
	if to = skipLost(s.standby, to); to > s.historyFloor {
		s.historyFloor = to
		s.dirty.meta = true
	}
}

func (s *State) trimTimes() {
	times, gone := s.times.from(s.historyFloor)
	s.times = times
	for _, block := range gone {
		s.dirty.times[block.Revision] = nil
	}
}

// dropUnretainedHistory runs after each command. It gives up the history below the compaction
// revision if the setting history-seconds is 0, a NOSPACE alarm is active, or the cluster is the
// standby of a migration.
func (s *State) dropUnretainedHistory() {
	if s.Level < version.Level3 || s.historyFloor >= s.compactRevision {
		return
	}
	c := s.Elastic.Settings
	none := c != nil && c.HistorySeconds != nil && *c.HistorySeconds == 0
	full := slices.ContainsFunc(s.Alarms, func(a *kvdpb.Alarm) bool { return a.Type == kvdpb.Alarm_NO_SPACE })
	keeps := s.standby == nil || s.standby.Follower != nil
	if !none && (!full || s.compactRevision == s.lastRecovery.GetRevision()) && keeps {
		return
	}
	floor := s.compactRevision
	if stored, held := backupStored(s.backup, c, s.historyFloor); held && !full && keeps && s.Level >= version.Level5 {
		floor = min(floor, stored)
	}
	s.raiseFloor(floor)
	s.trimTimes()
}
