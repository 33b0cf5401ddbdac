package clusterstate

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// A standby whose members follow the source themselves has Standby.follower set. Unlike the standby
// of a migration, it keeps history with timestamps, and has a continuous backup.
//
// # Invariants
//
//  1. WindowEnd - 1 is always a revision at which the standby equals its source. A copy advances
//     Standby.copied instead, until it is exact.
//  2. A revision's timestamp is its time of arrival, so it is never earlier than the write.
//  3. The standby counts as current only while a member's session vouches for it. A gap begins with
//     every other session, and only the member that has caught up ends it.
//  4. The history floor is never a lost revision.

// These constants determine the effect of log entries, so they must never change.
const (
	// maxGaps is the number of gaps above which the two oldest are merged.
	maxGaps = 64
	// minGapMillis is the duration below which a gap without lost revisions is forgotten.
	minGapMillis = 5000
)

// checkFollower returns a rejection if a new session conflicts with the standby's follower.
func (s *State) checkFollower(c *kvdpb.StandbyFollow) *kvdpb.PlacementResult {
	b := s.standby
	switch f := b.GetFollower(); {
	case c.Follower == nil && f.GetStopped() && c.Feeder == f.Feeder:
		return Reject(kvdpb.PlacementResult_STALE, "the standby is stopped")
	case c.Follower == nil:
		return nil
	case s.Level < version.Level11:
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and following a source needs level %d", s.Level, version.Level11)
	case c.Replaces != b.GetSession():
		return Reject(kvdpb.PlacementResult_STALE, "the standby has changed in the meantime")
	case !c.Follower.Stopped && b.GetComparison().GetDifference() != "":
		return Reject(kvdpb.PlacementResult_INVALID, "the standby has diverged from its source: %s", b.Comparison.Difference)
	case f == nil && b != nil && s.copying(b):
		return Reject(kvdpb.PlacementResult_BUSY, "the copy of a migration is incomplete: finish it with kvctl migrate start first")
	}
	return nil
}

// continueFollower fills in the follower's fields of next, the record of the new session c.
func (s *State) continueFollower(next *kvdpb.Standby, c *kvdpb.StandbyFollow) {
	b := s.standby
	next.Follower = cmp.Or(c.Follower, b.GetFollower())
	if next.Follower == nil {
		return
	}
	next.Gaps, next.Copied, next.ArrivedMs = b.GetGaps(), b.GetCopied(), b.GetArrivedMs()
	if c.Follower != nil || c.Feeder != next.Follower.Feeder {
		s.beginGap(next)
	}
	if b.GetFollower() == nil && s.backup != nil {
		// The source's history replaces the cluster's own, so the backups start new timelines.
		s.backup = proto.CloneOf(s.backup)
		for _, n := range []*kvdpb.NoteBackup{s.backup, s.backup.Included} {
			if n.GetLines() > 0 {
				n.Lines++
			}
		}
	}
}

// stopDiverged records a difference from the source, and ends the session.
func (s *State) stopDiverged(c *kvdpb.StandbyComparison) *kvdpb.PlacementResult {
	next := proto.CloneOf(s.standby)
	next.Comparison, next.Follower.Stopped = c, true
	next.Session++
	s.beginGap(next)
	s.setStandby(next)
	return s.standbyResult()
}

// servesDuringCopy reports whether the standby has an exact revision from before its current copy.
func (s *State) servesDuringCopy(b *kvdpb.Standby) bool {
	return b.Follower != nil && s.WindowEnd-1 > FirstRevision
}

// advanceFollower is advanceStandby for a standby with a follower.
func (s *State) advanceFollower(c *kvdpb.StandbyAdvance) *kvdpb.PlacementResult {
	next, last := proto.CloneOf(s.standby), s.WindowEnd-1
	if c.To < next.Exact {
		next.Copied = c.To
		s.standby, s.dirty.meta = next, true
		return s.standbyResult()
	}
	// As on other clusters, the last revision of each second gets a timestamp.
	if next.ArrivedMs/1000 != c.AtMs/1000 && len(s.times.blocks) < maxTimeBlocks/2 {
		s.dateArrival(next)
	}
	s.WindowEnd, next.Copied, next.ArrivedMs = c.To+1, 0, c.AtMs
	s.standby, s.dirty.meta = next, true
	if last >= next.Exact {
		return s.standbyResult()
	}
	s.compactRevision = max(s.compactRevision, next.Exact)
	if g := CurrentGap(next.Gaps); g != nil && last+1 < next.Exact {
		g.FirstLost, g.LastLost = cmp.Or(g.FirstLost, last+1), next.Exact-1
	}
	if last <= FirstRevision {
		s.raiseFloor(next.Exact)
	}
	s.setStandby(next)
	return s.standbyResult()
}

// dateArrival records the timestamp of the standby's revision.
func (s *State) dateArrival(b *kvdpb.Standby) {
	if newest, _ := s.times.Newest(); s.WindowEnd-1 > newest.Revision && b.ArrivedMs != 0 {
		s.addTimestamp(PointInTime{s.WindowEnd - 1, b.ArrivedMs})
	}
}

// CurrentGap returns the gap that has not ended, or nil.
func CurrentGap(gaps []*kvdpb.StandbyGap) *kvdpb.StandbyGap {
	if n := len(gaps); n > 0 && gaps[n-1].UntilMs == 0 {
		return gaps[n-1]
	}
	return nil
}

// beginGap begins a gap in next after the last time at which the standby is known to have been
// current, unless there is one already.
func (s *State) beginGap(next *kvdpb.Standby) {
	if next.Follower == nil || CurrentGap(next.Gaps) != nil {
		return
	}
	g := &kvdpb.StandbyGap{After: s.WindowEnd - 1, FromMs: next.ArrivedMs}
	if n := len(next.Gaps); n > 0 {
		g.FromMs = max(g.FromMs, next.Gaps[n-1].UntilMs)
	}
	next.Gaps = append(slices.Clip(next.Gaps), g)
}

// recordGap begins or ends a gap in next, which is a copy of the standby's record.
func (s *State) recordGap(next *kvdpb.Standby, c *kvdpb.StandbyGap) *kvdpb.PlacementResult {
	g := CurrentGap(next.Gaps)
	switch {
	case next.Follower == nil:
		return Reject(kvdpb.PlacementResult_INVALID, "the standby has no follower")
	case c.UntilMs == 0 && g == nil:
		next.Gaps = append(next.Gaps, &kvdpb.StandbyGap{After: c.After, FromMs: c.FromMs})
	case c.UntilMs != 0 && g != nil && s.WindowEnd > next.Exact:
		// The times are ordered, even if a clock was set back.
		g.Until, g.UntilMs, g.FromMs = s.WindowEnd-1, max(c.UntilMs, next.ArrivedMs, g.FromMs), min(c.UntilMs, g.FromMs)
		s.dateArrival(next) // otherwise the rest of this second would resolve to the revision before the gap
		if g.FromMs != 0 && g.LastLost == 0 && (g.Until == g.After || g.UntilMs-g.FromMs < minGapMillis) {
			next.Gaps = next.Gaps[:len(next.Gaps)-1]
		}
	}
	next.Gaps = slices.DeleteFunc(next.Gaps, func(g *kvdpb.StandbyGap) bool { return g.UntilMs != 0 && g.Until < s.historyFloor })
	if len(next.Gaps) > maxGaps {
		a, b := next.Gaps[0], next.Gaps[1]
		b.After, b.FromMs, b.FirstLost, b.LastLost = a.After, a.FromMs, cmp.Or(a.FirstLost, b.FirstLost), max(a.LastLost, b.LastLost)
		next.Gaps = next.Gaps[1:]
	}
	s.standby, s.dirty.meta = next, true
	return s.standbyResult()
}

// skipLost returns the first revision from the given one on that is not lost.
func skipLost(b *kvdpb.Standby, revision int64) int64 {
	for _, g := range b.GetGaps() {
		if g.LastLost != 0 && g.FirstLost <= revision && revision <= g.LastLost {
			revision = g.LastLost + 1
		}
	}
	return revision
}

// Lost reports whether the source compacted a revision before it reached this standby.
func (v *View) Lost(revision int64) bool { return skipLost(v.standby, revision) != revision }

// LastLost returns the highest revision for which Lost is true, or 0.
func (v *View) LastLost() (revision int64) {
	for _, g := range v.standby.GetGaps() {
		revision = max(revision, g.LastLost)
	}
	return revision
}

// gaps returns the gaps of a standby, even after its cutover.
func (v *View) gaps() []*kvdpb.StandbyGap {
	if v.standby == nil {
		return v.origin.GetGaps()
	}
	return v.standby.Gaps
}

// GapAt returns the gap that contains a time, or nil.
func (v *View) GapAt(unixMillis int64) *kvdpb.StandbyGap {
	for _, g := range v.gaps() {
		if g.FromMs < unixMillis && (g.UntilMs == 0 || unixMillis < g.UntilMs) {
			return g
		}
	}
	return nil
}

// arrivedInGap reports whether a revision's time of arrival says little about its write.
func (v *View) arrivedInGap(revision int64) bool {
	return slices.ContainsFunc(v.gaps(), func(g *kvdpb.StandbyGap) bool {
		return (g.FromMs == 0 || g.After < revision) && (g.UntilMs == 0 || revision <= g.Until)
	})
}

// OwnsHistory reports whether the cluster's history has timestamps and may be backed up. For a
// standby, that needs a follower that has completed its first copy.
func (v *View) OwnsHistory() bool {
	b := v.standby
	g := CurrentGap(b.GetGaps())
	return b == nil || b.Follower != nil && !b.Incomplete && (g == nil || g.FromMs != 0)
}
