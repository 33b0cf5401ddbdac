package clusterstate

import (
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// claim applies a Claim command. It makes the claiming member the owner of the placement group,
// provided that the command's PreviousEpoch is still the current epoch.
func (s *State) claim(c *kvdpb.Claim) *kvdpb.PlacementResult {
	if c.GetMember() == 0 || c.GetReplica() == 0 || c.GetIncarnation() == 0 {
		return Reject(kvdpb.PlacementResult_INVALID, "claim without member, replica or incarnation")
	}
	if r, _ := s.Own.ApplyClaim(c); r != ownership.None {
		return Reject(kvdpb.PlacementResult_STALE, "epoch %d stands, not %d", s.Own.Epoch, c.PreviousEpoch)
	}
	s.dirty.meta = true
	return applied()
}

// serving applies the Serving command, with which a new owner of the placement group starts working
// as the sequencer. The command sets WindowEnd, the limit up to which the sequencer may assign
// revisions. Until then, the limit stays where the previous owner left it. So an owner that fails
// before it serves causes no gap in the revisions.
func (s *State) serving(c *kvdpb.PlacementServing) *kvdpb.PlacementResult {
	if c.GetWindowEnd() < s.WindowEnd {
		return Reject(kvdpb.PlacementResult_INVALID, "window end %d is below %d", c.GetWindowEnd(), s.WindowEnd)
	}
	if s.Own.Serving && s.Own.Epoch == c.GetEpoch() {
		return Reject(kvdpb.PlacementResult_STALE, "epoch %d serves already", c.GetEpoch())
	}
	if !s.initialized {
		return Reject(kvdpb.PlacementResult_INVALID, "serving before the first entry")
	}
	if r := s.Own.ApplyServing(c.GetEpoch()); r != ownership.None {
		return Reject(kvdpb.PlacementResult_STALE, "serving in epoch %d: %v", c.GetEpoch(), r)
	}
	if s.standby == nil {
		s.WindowEnd = c.WindowEnd
	}
	s.released = nil
	s.dirty.meta = true
	return applied()
}

// release applies the Release command, with which the sequencer gives up its role gracefully. It
// lowers WindowEnd to the first unassigned revision, so that the next sequencer skips no revision.
func (s *State) release(c *kvdpb.PlacementRelease) *kvdpb.PlacementResult {
	if c.GetNextRevision() > s.WindowEnd || c.GetNextRevision() <= s.compactRevision || c.GetNextRevision() <= FirstRevision {
		return Reject(kvdpb.PlacementResult_INVALID, "next revision %d outside (%d, %d]", c.GetNextRevision(), s.compactRevision, s.WindowEnd)
	}
	if r := s.Own.ApplyRelease(c.GetEpoch()); r != ownership.None {
		return Reject(kvdpb.PlacementResult_STALE, "release of epoch %d: %v", c.GetEpoch(), r)
	}
	// On a standby, WindowEnd has a different meaning: it tracks how far the source cluster has
	// been replicated. Replication may have advanced since this command was proposed, so leave
	// WindowEnd unchanged.
	if s.standby == nil {
		s.WindowEnd = c.NextRevision
		if o := s.origin; o != nil && s.Level >= version.Level8 {
			// The command may have been proposed before the standby opened.
			s.WindowEnd = max(s.WindowEnd, o.Revision+o.Bump+1)
		}
	}
	s.released = c
	s.dirty.meta = true
	return applied()
}

// extendWindow sets WindowEnd, the limit up to which the sequencer may assign revisions. The
// commands must arrive in the order in which the sequencer proposed them.
//
// A command may also lower the limit. extendWindow cannot check that the new limit is above all
// assigned revisions, because only the sequencer knows which revisions it has assigned.
func (s *State) extendWindow(c *kvdpb.ExtendWindow) *kvdpb.PlacementResult {
	if c.GetEnd() <= s.compactRevision || c.GetEnd() <= FirstRevision {
		return Reject(kvdpb.PlacementResult_INVALID, "window end %d is not above the compaction revision %d", c.GetEnd(), s.compactRevision)
	}
	if r := s.Own.CheckWrite(c.GetEpoch(), c.GetSeq()); r != ownership.None {
		return Reject(kvdpb.PlacementResult_STALE, "window %d of epoch %d: %v", c.GetSeq(), c.GetEpoch(), r)
	}
	if refused := s.rejectOnStandby("its window stays empty"); refused != nil {
		return refused
	}
	s.Own.ApplyWrite()
	s.WindowEnd = c.End
	s.dirty.meta = true
	return applied()
}

// compact raises the compaction revision. It cannot reject every future revision, because only the
// sequencer knows the current revision. That check runs before the command is proposed. compact
// only requires the revision to be below WindowEnd, the end of the revisions that the sequencer has
// reserved.
func (s *State) compact(c *kvdpb.CompactHistory) *kvdpb.PlacementResult {
	switch {
	case c.GetRevision() <= s.compactRevision:
		return Reject(kvdpb.PlacementResult_COMPACTED, "revision %d is compacted up to %d", c.GetRevision(), s.compactRevision)
	case c.GetRevision() >= s.WindowEnd:
		return Reject(kvdpb.PlacementResult_INVALID, "revision %d is a future revision", c.GetRevision())
	}
	s.compactRevision = c.Revision
	s.dirty.meta = true
	return applied()
}
