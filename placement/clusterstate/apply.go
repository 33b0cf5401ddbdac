package clusterstate

import (
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// claim makes the claimant the owner if the epoch that it succeeds is still current.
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

// serving opens the first revision window of an epoch. Until then, the window ends where the
// previous owner left it, and the next owner would continue from there. An epoch that never served
// therefore skips no revision.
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

// release ends an epoch gracefully. It shrinks the window to the revisions that were assigned, so
// that the successor skips none.
func (s *State) release(c *kvdpb.PlacementRelease) *kvdpb.PlacementResult {
	if c.GetNextRevision() > s.WindowEnd || c.GetNextRevision() <= s.compactRevision || c.GetNextRevision() <= FirstRevision {
		return Reject(kvdpb.PlacementResult_INVALID, "next revision %d outside (%d, %d]", c.GetNextRevision(), s.compactRevision, s.WindowEnd)
	}
	if r := s.Own.ApplyRelease(c.GetEpoch()); r != ownership.None {
		return Reject(kvdpb.PlacementResult_STALE, "release of epoch %d: %v", c.GetEpoch(), r)
	}
	// A standby may have advanced since the release was proposed, so it keeps its window end.
	if s.standby == nil {
		s.WindowEnd = c.NextRevision
	}
	s.released = c
	s.dirty.meta = true
	return applied()
}

// extendWindow moves the end of the window, in the order of the owner's proposals. Only the owner
// can know whether a lower end is above all assigned revisions.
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

// compact raises the compaction revision. The owner checks that it is not in the future, because
// only the owner knows the current revision. Here it is bounded by the end of the window.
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
