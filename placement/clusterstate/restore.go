package clusterstate

import (
	"math"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// A running cluster into which a backup is restored is a standby whose record has Restore set. It
// stays at the first revision and serves no clients until finishRestore.

// checkRestore rejects a new session that would mix a backup with any other data. r is nil for the
// session of a migration.
func (s *State) checkRestore(r *kvdpb.StandbyRestore) *kvdpb.PlacementResult {
	switch unfinished := s.standby.GetRestore(); {
	case unfinished != nil && !proto.Equal(unfinished, r):
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster has an unfinished restore of other data (revision %d of timeline %s): "+
			"resume that restore, or start over with empty members", unfinished.Revision, unfinished.Timeline)
	case r == nil:
	case s.Level < version.Level8:
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and a restore needs level %d", s.Level, version.Level8)
	case s.standby != nil && unfinished == nil:
		return s.rejectOnStandby("restore the backup into a new cluster")
	case r.Revision < FirstRevision || r.Revision > math.MaxInt64/4 || r.Compacted < 0 || r.Compacted > r.Revision:
		return Reject(kvdpb.PlacementResult_INVALID, "cannot restore the history from revision %d to %d", r.Compacted, r.Revision)
	}
	return nil
}

// finishRestore makes the restored keys, revisions and users visible at once.
func (s *State) finishRestore(c *kvdpb.StandbyFinish) *kvdpb.PlacementResult {
	b := s.standby
	switch {
	case c == nil:
		return Reject(kvdpb.PlacementResult_INVALID, "a backup is being restored into the cluster")
	case c.Bump < 0 || c.Bump > math.MaxInt64/4:
		return Reject(kvdpb.PlacementResult_INVALID, "cannot raise the revision by %d", c.Bump)
	case c.Users != nil:
		if result := s.replaceUsers(c.Users); result.Rejection != kvdpb.PlacementResult_NONE {
			return result
		}
	}
	s.WindowEnd = b.Restore.Revision + c.Bump + 1
	s.compactRevision = max(s.compactRevision, b.Restore.Compacted)
	if c.Bump > 0 {
		s.compactRevision = s.reached()
	}
	s.dropUnretainedHistory() // the shards have no complete history below the compaction revision
	s.origin = &kvdpb.StandbyOrigin{Source: b.Source, Name: b.Name, Revision: b.Restore.Revision, AtMs: c.AtMs, Restore: b.Restore, Bump: c.Bump}
	s.setStandby(nil)
	return s.standbyResult()
}

// Restored describes the backup that was restored into the running cluster, or returns nil. The
// caller must not modify the result.
func (v *View) Restored() *kvdpb.StandbyOrigin {
	if v.origin.GetRestore() == nil {
		return nil
	}
	return v.origin
}
