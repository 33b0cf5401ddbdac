package clusterstate

import (
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// A standby copies the history of another cluster, its source, with the same revisions. Its
// sequencer reserves and assigns no revisions. As the current revision, the sequencer reports the
// last revision that was copied, which is WindowEnd - 1. A StandbyCommand takes one of these steps:
//
//	follow      Makes the cluster a standby, if it has never assigned a revision. On a
//	            standby, it starts a new session and invalidates the previous one.
//	copy        Records the revision from which the source has complete history. Until
//	            the standby reaches it, the data matches no revision of the source.
//	advance     Records that all shards have the source's writes up to a revision.
//	users       Replaces the users and roles with those of the source.
//	keep_users  Lets the standby manage its own users and roles, until they are replaced.
//	progress    Records the replication progress, for operators.
//	comparison  Records the result of a comparison with the source, for operators.
//	open        Cuts over: the cluster stops being a standby and continues with the next
//	            revision.
//	gap         Begins or ends a period in which the standby is not current (follower.go).
//	finish      Replaces copy, advance, users and open if the source is a backup (restore.go).
//
// A shard's last revision shows up to where the shard has copied the source (see package shard).
// A standby's shards may therefore split but not merge. A merged shard would take the larger of the
// two last revisions, and so claim writes that one of the two shards has not copied yet.

// applyStandby applies a StandbyCommand, which performs one step of a migration from a source
// cluster.
func (s *State) applyStandby(c *kvdpb.StandbyCommand) *kvdpb.PlacementResult {
	if s.Level < version.Level2 {
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and a standby needs level %d", s.Level, version.Level2)
	}
	if f := c.GetFollow(); f != nil {
		return s.followSource(f)
	}
	if r := c.GetRollback(); r != nil {
		return s.recordRollback(r)
	}
	b := s.standby
	switch {
	case b == nil:
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "the cluster is not a standby")
	case c.GetComparison().GetDifference() != "" && b.Follower != nil:
		return s.stopDiverged(c.GetComparison())
	case c.GetComparison() != nil:
		return s.recordStandbyProgress(b.Progress, c.GetComparison())
	case b.Session != c.GetSession():
		return Reject(kvdpb.PlacementResult_STALE, "session %d has taken over replication to the standby from session %d",
			b.Session, c.GetSession())
	case b.Incomplete:
		return incomplete()
	case b.Restore != nil && c.GetProgress() == nil:
		return s.finishRestore(c.GetFinish())
	}
	next := proto.CloneOf(b)
	switch step := c.GetStep().(type) {
	case *kvdpb.StandbyCommand_Copy:
		exact := step.Copy.GetExact()
		if exact <= s.reached() || exact > math.MaxInt64/4 {
			return Reject(kvdpb.PlacementResult_INVALID, "a copy that is exact from revision %d on, and %d is reached", exact, s.reached())
		}
		next.Exact = max(exact, b.Exact)
		s.beginGap(next)
	case *kvdpb.StandbyCommand_Advance:
		return s.advanceStandby(step.Advance)
	case *kvdpb.StandbyCommand_Gap:
		return s.recordGap(next, step.Gap)
	case *kvdpb.StandbyCommand_Users:
		return s.replaceUsers(step.Users)
	case *kvdpb.StandbyCommand_KeepUsers:
		if s.Level < version.Level7 {
			return Reject(kvdpb.PlacementResult_INVALID, "a standby needs level %d to keep its users", version.Level7)
		}
		next.OwnUsers = s.Auth.Enabled()
	case *kvdpb.StandbyCommand_Progress:
		return s.recordStandbyProgress(step.Progress, b.Comparison)
	case *kvdpb.StandbyCommand_Open:
		switch {
		case s.copying(b) || s.reached() < b.Exact:
			return Reject(kvdpb.PlacementResult_BUSY, "the copy is not complete: it has reached revision %d of %d",
				s.reached(), b.Exact)
		case step.Open.GetRevision() != s.reached():
			return Reject(kvdpb.PlacementResult_STALE, "revision %d is reached, not %d", s.reached(), step.Open.GetRevision())
		}
		s.origin = &kvdpb.StandbyOrigin{Source: b.Source, Name: b.Name, Revision: s.reached(), AtMs: step.Open.GetAtMs(), Fences: b.Fences}
		if b.Follower != nil {
			s.recordGap(next, &kvdpb.StandbyGap{UntilMs: max(s.origin.AtMs, 1)})
			s.origin.Dated, s.origin.Gaps = true, next.Gaps
			s.raiseFloor(b.Exact) // a watch could otherwise span lost revisions
		}
		next = nil
	default:
		return Reject(kvdpb.PlacementResult_INVALID, "unknown step of a standby")
	}
	s.setStandby(next)
	return s.standbyResult()
}

// recordStandbyProgress stores the replication progress and the last comparison with the source, to
// be shown to operators. It does not affect requests.
func (s *State) recordStandbyProgress(progress *kvdpb.StandbyProgress, comparison *kvdpb.StandbyComparison) *kvdpb.PlacementResult {
	next := proto.CloneOf(s.standby)
	next.Progress, next.Comparison = progress, comparison
	s.standby = next
	s.dirty.meta = true
	return s.standbyResult()
}

func incomplete() *kvdpb.PlacementResult {
	return Reject(kvdpb.PlacementResult_INVALID,
		"the standby went on with one member after --force-new-cluster, so it may be missing data: start over with a new cluster")
}

// reached returns the revision up to which a standby has replicated its source.
func (s *State) reached() int64 { return max(s.WindowEnd-1, s.standby.GetCopied()) }

// Reached returns the revision after which replication to a standby continues. It exceeds the
// readable revision only during a copy.
func (v *View) Reached() int64 { return max(v.WindowEnd-1, v.standby.GetCopied()) }

// copying reports whether the standby's data is incomplete, so that it does not match any revision
// of the source.
func (s *State) copying(b *kvdpb.Standby) bool {
	return b.GetIncomplete() || b.GetRestore() != nil || s.reached() < b.GetExact() && !s.servesDuringCopy(b)
}

func (s *State) standbyResult() *kvdpb.PlacementResult {
	return &kvdpb.PlacementResult{Standby: s.standby}
}

// setStandby replaces the standby's record. It also copies the standby status into the auth state,
// because that is where requests check it.
func (s *State) setStandby(b *kvdpb.Standby) {
	s.standby = b
	s.Auth = s.withStandby(s.Auth)
	s.dirty.meta = true
}

// withStandby returns the auth state a, updated with the cluster's standby status.
func (s *State) withStandby(a *authstate.State) *authstate.State {
	b := s.standby
	if b == nil {
		return a.WithStandby(nil)
	}
	return a.WithStandby(&authstate.Standby{
		Source: b.Source, Name: b.Name, Session: b.Session, Copying: s.copying(b), OwnUsers: b.OwnUsers, Restoring: b.Restore != nil,
	})
}

// followSource makes the cluster a standby if it is not one yet, and starts a new replication
// session.
func (s *State) followSource(c *kvdpb.StandbyFollow) *kvdpb.PlacementResult {
	b := s.standby
	if refused := s.checkRestore(c.Restore); refused != nil {
		return refused
	}
	if refused := s.checkFollower(c); refused != nil {
		return refused
	}
	switch {
	// Members tell a source from their own cluster by its incarnation ID.
	case c.GetSource() == 0 || c.Source == s.clusterID && c.Restore == nil && c.Follower == nil && b.GetFollower() == nil:
		return Reject(kvdpb.PlacementResult_INVALID, "a cluster cannot follow cluster %x", c.GetSource())
	case b.GetIncomplete():
		return incomplete()
	case b != nil && b.Source != c.Source:
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is already a standby of cluster %x at %q", b.Source, b.Name)
	case c.Again && (b == nil || b.Feeder != c.Feeder):
		return Reject(kvdpb.PlacementResult_STALE,
			"another process has taken over replication to the standby, or the cutover is complete")
	case b == nil && (s.WindowEnd != FirstRevision+1 || s.compactRevision > 0):
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster has been written to: only a new cluster can become a standby")
	case b == nil && slices.ContainsFunc(s.inOrder(), func(d *kvdpb.Descriptor) bool { return d.Merge != nil }):
		return Reject(kvdpb.PlacementResult_BUSY, "shards are being merged")
	}
	next := &kvdpb.Standby{Source: c.Source, Name: c.GetName(), Session: b.GetSession() + 1, Exact: b.GetExact(), Feeder: c.Feeder,
		Progress: b.GetProgress(), Comparison: b.GetComparison(), OwnUsers: b.GetOwnUsers(), BeganWithoutAuth: b.GetBeganWithoutAuth()}
	next.Restore = c.Restore
	if c.Restore != nil {
		next.Exact, next.RestoreOptions = c.Restore.Compacted, c.RestoreOptions
	}
	if s.Level >= version.Level7 {
		next.Fences = recordFences(b, c)
		if b == nil {
			next.OwnUsers, next.BeganWithoutAuth = c.KeepAuth && s.Auth.Enabled(), !s.Auth.Enabled()
		}
	}
	s.continueFollower(next, c)
	s.setStandby(next)
	return s.standbyResult()
}

// maxClaims is the number of cutover attempts that a standby remembers. It determines the effect of
// a log entry, so it must never change.
const maxClaims = 64

// recordFences returns the record of a standby's cutover attempts after a new session has begun. b
// is nil for the first session.
func recordFences(b *kvdpb.Standby, c *kvdpb.StandbyFollow) *kvdpb.StandbyFences {
	next := &kvdpb.StandbyFences{Claims: b.GetFences().GetClaims(), Complete: b == nil || b.Fences.GetComplete()}
	if c.Claim != 0 && !slices.Contains(next.Claims, c.Claim) {
		next.Claims = append(slices.Clone(next.Claims[max(len(next.Claims)+1-maxClaims, 0):]), c.Claim)
	}
	switch {
	case c.Claim != 0 || !c.RecordsClaims:
		next.Complete = false
	case c.Lifted && c.Again:
		next.Complete = true
	}
	return next
}

// advanceStandby records that the standby has all of the source's writes up to revision c.To. It is
// idempotent.
func (s *State) advanceStandby(c *kvdpb.StandbyAdvance) *kvdpb.PlacementResult {
	reached := s.reached()
	switch {
	case c.GetTo() > math.MaxInt64/4 || c.GetTo() < c.GetFrom():
		return Reject(kvdpb.PlacementResult_INVALID, "from revision %d to %d", c.GetFrom(), c.GetTo())
	case c.To <= reached:
		return s.standbyResult()
	case c.From != reached:
		return Reject(kvdpb.PlacementResult_STALE, "revision %d is reached, not %d", reached, c.From)
	}
	if s.standby.Follower != nil {
		return s.advanceFollower(c)
	}
	copied := s.copying(s.standby)
	s.WindowEnd = c.To + 1
	s.dirty.meta = true
	if copied && !s.copying(s.standby) {
		// The initial copy is now complete. The source had compacted all revisions below
		// s.standby.Exact, so mark them as compacted on the standby too.
		s.compactRevision = max(s.compactRevision, s.standby.Exact)
		s.setStandby(s.standby)
	}
	return s.standbyResult()
}

// replaceUsers replaces the standby's users and roles with those of the source cluster.
func (s *State) replaceUsers(p *kvdpb.AuthState) *kvdpb.PlacementResult {
	next, err := authstate.FromProto(proto.CloneOf(p))
	if err != nil {
		return Reject(kvdpb.PlacementResult_INVALID, "users and roles of the source: %v", err)
	}
	// Mark the old users and roles as changed too, so that the records of those that no longer
	// exist are deleted.
	s.dirty.auth.markAll(s.Auth)
	s.dirty.auth.markAll(next)
	b := proto.CloneOf(s.standby)
	s.Auth, b.OwnUsers = next, false
	s.setStandby(b)
	return s.standbyResult()
}

// Standby returns the standby's replication state, or nil if the cluster is not a standby. The
// caller must not modify it.
func (v *View) Standby() *kvdpb.Standby { return v.standby }

// Origin describes the source cluster that this cluster replaced at a migration's cutover. It
// returns nil if this cluster never completed a cutover. The caller must not modify the result.
func (v *View) Origin() *kvdpb.StandbyOrigin {
	if v.Restored() != nil {
		return nil
	}
	return v.origin
}

// rejectOnStandby returns a rejection if the cluster is a standby, and otherwise nil. The argument
// what explains the rejection.
func (s *State) rejectOnStandby(what string) *kvdpb.PlacementResult {
	if s.standby == nil {
		return nil
	}
	return Reject(kvdpb.PlacementResult_BUSY, "the cluster is a standby of cluster %x: %s", s.standby.Source, what)
}
