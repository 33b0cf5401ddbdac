package shardstate

import (
	"bytes"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// A merge gives the keys of a shard (the right shard) to its left neighbor. Both shards have their
// replicas on the same members. The left shard copies the data in passes. A marked copy is complete
// up to a recorded revision (the mark), and a sealed copy is final.
//
// # Steps
//
//	left's log                         right's log
//	AbsorbBegin
//	AbsorbChunk ... (marked)                         copies data while the right shard serves
//	                                   Freeze        the right shard stops serving
//	AbsorbChunk ... (sealed)                         copies the newer writes and the leases
//	                                   Surrender     the point of no return
//	Absorb                                           the left shard serves the keys of both
//
// Until Surrender, the merge can be aborted instead:
//
//	                                   Unfreeze      the right shard serves again
//	AbsorbDiscard
//
// Each shard's owner writes only to its own log. It reads the other shard's state from this
// member's replica, which may lag. That is safe, because each fact (begun, frozen, sealed,
// surrendered, over) stays true within an attempt. Placement stores the phase (kvdpb.Merge), and
// package manager derives the next step from the phase and these facts.
//
// # Invariants
//
//  1. Attempt numbers increase. An attempt that has ended in a shard (MergeFloor) never restarts
//     there, even if its commands arrive late.
//  2. Between Freeze and Unfreeze nothing of the right shard changes but its ownership. So every
//     replica that has applied Freeze has the same, complete data, and the left owner can seal its
//     copy from its local replica.
//  3. Only an owner that has logged Serving can propose Freeze, and it stops serving requests
//     first. Later owners serve nothing either while the shard is frozen.
//  4. A shard that freezes has no prepared cross-shard transaction and no recorded outcome of one,
//     because they could no longer be queried.
//  5. A sealed copy is complete and never changes. An owner proposes Surrender only after it has
//     seen that the copy is sealed. The copy is made in passes (type copier of package shard). A
//     chunk is accepted only in sequence and in the current epoch, so all chunks of a pass come
//     from one snapshot. A marked copy holds every version from its first revision up to the mark.
//     A pass starts from scratch, or from the mark that is current when its first chunk applies.
//  6. Unfreeze and Surrender of one attempt exclude each other: the first to apply wins. The left
//     shard discards its copy only after Unfreeze applied, and absorbs it only after Surrender did.
//  7. When Absorb applies, every write of the left shard that has requested a revision has applied,
//     and no other write requests one until then. All revisions of the right shard were assigned
//     earlier. So revisions keep increasing, and the store has every write of both shards up to the
//     larger of their last revisions.
//  8. A shard cannot split while it holds a copy, and cannot absorb while a split is pending. So
//     dropping a span never deletes live data.
//
// machine.checkMerge in package shard asserts what one log can show of these. The order between the
// two logs (5 to 7) is covered by TestMergeLosesNoWritesUnderRandomInterleavings in that package
// and by tests/model/merge.pml.

// MergeState is the progress of a shard's merges, as applied by one replica.
type MergeState struct {
	// Over is the number of the last merge attempt that has ended here: by Absorb or Discard in the
	// left shard, or by Unfreeze in the right shard.
	Over uint64
	// Frozen is the number of the merge attempt for which the shard has stopped serving, or zero.
	//
	// Surrendered means that the shard has given up its keys, so the merge can no longer be
	// aborted.
	Frozen      uint64
	Surrendered bool
	// Absorbing is the number of the merge attempt for which the shard holds a copy of its right
	// neighbor's data, or zero. Sealed means that the copy is complete.
	Absorbing uint64
	Sealed    bool
	// Ready is set once the copy is nearly complete, so that the right shard may stop serving
	// (freeze) for the rest of the merge.
	Ready bool
	// Splitting is set while a split is unfinished.
	Splitting bool
}

// Merge returns the shard's merge state.
func (v *View) Merge() MergeState {
	m := MergeState{Over: v.MergeFloor, Splitting: v.Pending != nil}
	if f := v.Frozen; f != nil {
		m.Frozen = f.Attempt
		m.Surrendered = f.SurrenderedIn != 0
	}
	if a := v.Absorbing; a != nil {
		m.Absorbing = a.Begin.GetAttempt()
		m.Sealed = a.Seal != nil
		m.Ready = a.Mark.GetReady()
	}
	return m
}

// checkMerge accepts or rejects a merge command.
func (s *State) checkMerge(c *kvdpb.ShardCommand) (r Rejection, ok bool) {
	switch cmd := c.GetCommand().(type) {
	case *kvdpb.ShardCommand_Freeze:
		return s.CheckFreeze(cmd.Freeze), true
	case *kvdpb.ShardCommand_Unfreeze:
		return s.checkUnfreeze(cmd.Unfreeze.GetAttempt()), true
	case *kvdpb.ShardCommand_Surrender:
		return s.checkSurrender(cmd.Surrender), true
	case *kvdpb.ShardCommand_AbsorbBegin:
		return s.checkAbsorbBegin(cmd.AbsorbBegin), true
	case *kvdpb.ShardCommand_AbsorbChunk:
		return s.checkAbsorbChunk(cmd.AbsorbChunk), true
	case *kvdpb.ShardCommand_AbsorbDiscard:
		return s.checkAbsorbDiscard(cmd.AbsorbDiscard.GetAttempt()), true
	case *kvdpb.ShardCommand_Absorb:
		return s.checkAbsorb(cmd.Absorb), true
	}
	return Accepted, false
}

// frozenOut reports whether a command is rejected because the shard is frozen. That applies to
// every command that would change the shard's data.
func (s *State) frozenOut(c *kvdpb.ShardCommand) bool {
	if s.Frozen == nil {
		return false
	}
	switch c.GetCommand().(type) {
	case *kvdpb.ShardCommand_Split, *kvdpb.ShardCommand_SplitDone, *kvdpb.ShardCommand_Compact,
		*kvdpb.ShardCommand_Transactions, *kvdpb.ShardCommand_Leases:
		return true
	}
	return false
}

// CheckFreeze reports whether the shard can be frozen for a merge.
func (s *State) CheckFreeze(c *kvdpb.ShardFreeze) Rejection {
	if r := s.Ownership.CheckServing(c.GetEpoch()); r != ownership.None {
		return Rejection(r)
	}
	switch {
	case c.GetAttempt() <= s.MergeFloor:
		return MergeOver
	case s.Frozen != nil || s.Absorbing != nil:
		return MergePending
	case s.Pending != nil:
		return SplitPending
	case !bytes.Equal(c.GetStart(), s.Span.Start) || !bytes.Equal(c.GetEnd(), s.Span.End):
		return BadMerge
	case !s.Txns.settled():
		return Undecided
	}
	return Accepted
}

func (s *State) checkUnfreeze(attempt uint64) Rejection {
	switch {
	case s.Frozen.GetSurrenderedIn() != 0:
		return Surrendered
	case attempt <= s.MergeFloor:
		return MergeOver
	case s.Frozen.GetAttempt() > attempt:
		return NoSuchMerge
	}
	return Accepted
}

func (s *State) checkSurrender(c *kvdpb.ShardSurrender) Rejection {
	if r := s.Ownership.CheckServing(c.GetEpoch()); r != ownership.None {
		return Rejection(r)
	}
	switch {
	case s.Frozen == nil || s.Frozen.Attempt != c.GetAttempt():
		return NoSuchMerge
	case s.Frozen.SurrenderedIn != 0:
		return Surrendered
	}
	return Accepted
}

func (s *State) checkAbsorbBegin(c *kvdpb.ShardAbsorbBegin) Rejection {
	switch {
	case c.GetAttempt() <= s.MergeFloor:
		return MergeOver
	case s.Absorbing != nil || s.Frozen != nil:
		return MergePending
	case s.Pending != nil:
		return SplitPending
	case c.GetRight() == 0 || c.GetRight() == s.Desc.GetShard() ||
		!bytes.Equal(c.GetStart(), s.Span.End) || bytes.Compare(c.GetStart(), c.GetEnd()) >= 0 ||
		!keyspace.All().ContainsSpan(keyspace.Span{Start: c.GetStart(), End: c.GetEnd()}) ||
		c.GetGeneration() <= s.Desc.GetGeneration():
		return BadMerge
	}
	return Accepted
}

func (s *State) checkAbsorbChunk(c *kvdpb.ShardAbsorbChunk) Rejection {
	if r := s.Ownership.CheckServing(c.GetEpoch()); r != ownership.None {
		return Rejection(r)
	}
	a := s.Absorbing
	mark := a.GetMark()
	switch {
	case a == nil || a.Begin.GetAttempt() != c.GetAttempt():
		return NoSuchMerge
	case a.Seal != nil:
		return MergePending
	case c.GetPass() == a.Pass && c.GetIndex() == a.Next && c.GetIndex() > 0:
	case c.GetPass() > a.Pass && c.GetIndex() == 0:
		if on := c.GetGoesOn(); on == nil {
			mark = nil
		} else if mark == nil || on.GetRevision() != mark.GetRevision() {
			return OutOfSequence
		}
	default:
		return OutOfSequence
	}
	if !validChunk(c, keyspace.Span{Start: a.Begin.GetStart(), End: a.Begin.GetEnd()}, mark.GetRevision()) {
		return BadMerge
	}
	after := withChunk(a, c)
	if after.Seal != nil && (after.Seal.GetRevision() < after.Newest || after.Seal.GetCompactRevision() < after.From) {
		return BadMerge
	}
	return Accepted
}

// withChunk returns the progress of a merge's copy after the chunk c was added to it. It does not
// modify a.
func withChunk(a *kvdpb.ShardAbsorbing, c *kvdpb.ShardAbsorbChunk) *kvdpb.ShardAbsorbing {
	n := &kvdpb.ShardAbsorbing{Begin: a.Begin, Pass: c.GetPass(), Next: c.GetIndex() + 1, Seal: c.GetSeal(),
		Newest: a.Newest, Mark: a.Mark, From: a.From, Bytes: a.Bytes}
	if c.GetIndex() == 0 && c.GetGoesOn() == nil {
		n.Mark, n.Bytes, n.From = nil, 0, c.GetBegin()
		if a.Pass > 0 {
			// The copy restarts from scratch. Earlier passes may have left entries in the store's
			// revision index, starting at revision a.From. Keep the lower start revision, so that
			// n.From still covers those entries.
			n.From = min(a.From, c.GetBegin())
		}
	}
	for _, v := range c.GetVersions() {
		n.Newest = max(n.Newest, v.GetRevision())
		n.Bytes += int64(VersionBytes(v))
	}
	if m := c.GetMark(); m != nil {
		n.Mark = m
	}
	return n
}

// validChunk validates a chunk of merge data, so that an accepted chunk cannot fail when it is
// applied. mark is the revision up to which earlier passes have copied, or 0. All versions in the
// chunk must be newer.
func validChunk(c *kvdpb.ShardAbsorbChunk, span keyspace.Span, mark int64) bool {
	for _, v := range c.GetVersions() {
		if !span.Contains(v.GetKey()) || v.GetRevision() < 1 || v.GetRevision() <= mark || v.GetSub() < 0 {
			return false
		}
		if !v.GetTombstone() && (v.GetVersion() < 1 || v.GetCreate() < 1 || v.GetCreate() > v.GetRevision()) {
			return false
		}
	}
	for _, l := range c.GetLeases() {
		if !span.Contains(keyspace.Lease(l.GetId())) {
			return false
		}
	}
	if c.GetMark() != nil && c.GetMark().GetRevision() < mark {
		return false
	}
	return c.GetBegin() >= 0 && c.GetSeal().GetRevision() >= 0 && c.GetSeal().GetCompactRevision() >= 0
}

func (s *State) checkAbsorbDiscard(attempt uint64) Rejection {
	switch {
	case attempt <= s.MergeFloor:
		return MergeOver
	case s.Absorbing.GetBegin().GetAttempt() > attempt:
		return NoSuchMerge
	}
	return Accepted
}

func (s *State) checkAbsorb(c *kvdpb.ShardAbsorb) Rejection {
	if r := s.Ownership.CheckWrite(c.GetEpoch(), c.GetSeq()); r != ownership.None {
		return Rejection(r)
	}
	a := s.Absorbing
	switch {
	case a == nil || a.Begin.GetAttempt() != c.GetAttempt() || a.Seal == nil:
		return NoSuchMerge
	case s.Pending != nil:
		return SplitPending
	case s.Frozen != nil:
		return MergePending
	case len(s.Txns.Prepared) > 0:
		return Undecided
	}
	return Accepted
}

// applyMerge changes the state by a command that checkMerge accepted.
func (s *State) applyMerge(c *kvdpb.ShardCommand) {
	switch cmd := c.GetCommand().(type) {
	case *kvdpb.ShardCommand_Freeze:
		s.Frozen = &kvdpb.ShardFrozen{Attempt: cmd.Freeze.GetAttempt(), Epoch: cmd.Freeze.GetEpoch(), Left: cmd.Freeze.GetLeft()}
	case *kvdpb.ShardCommand_Unfreeze:
		s.Frozen, s.MergeFloor = nil, cmd.Unfreeze.GetAttempt()
	case *kvdpb.ShardCommand_Surrender:
		f := s.Frozen
		s.Frozen = &kvdpb.ShardFrozen{Attempt: f.Attempt, Epoch: f.Epoch, Left: f.Left, SurrenderedIn: cmd.Surrender.GetEpoch()}
	case *kvdpb.ShardCommand_AbsorbBegin:
		s.Absorbing = &kvdpb.ShardAbsorbing{Begin: cmd.AbsorbBegin}
	case *kvdpb.ShardCommand_AbsorbChunk:
		s.Absorbing = withChunk(s.Absorbing, cmd.AbsorbChunk)
	case *kvdpb.ShardCommand_AbsorbDiscard:
		s.Absorbing, s.MergeFloor = nil, cmd.AbsorbDiscard.GetAttempt()
	case *kvdpb.ShardCommand_Absorb:
		s.Ownership.ApplyWrite()
		begin := s.Absorbing.Begin
		d := cloneDescriptor(s.Desc)
		d.End, d.Generation = begin.GetEnd(), begin.GetGeneration()
		s.Desc, s.Span = d, SpanOf(d)
		s.LastRevision = max(s.LastRevision, s.Absorbing.Seal.GetRevision())
		s.Absorbing, s.MergeFloor = nil, begin.GetAttempt()
	}
}
