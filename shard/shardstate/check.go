package shardstate

import (
	"bytes"
	"fmt"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Rejection is the reason why a command has no effect. It depends only on the replicated state and
// the command, so all replicas reach the same result. The proposer gets its numeric value in the
// proposal's outcome.
type Rejection uint8

// These rejections have the same numeric values as those of ownership.Rejection, so that the types
// can be converted.
const (
	// Accepted means that the command applies.
	Accepted = Rejection(ownership.None)
	// These rejections are documented in package ownership.
	WrongEpoch    = Rejection(ownership.WrongEpoch)
	OutOfSequence = Rejection(ownership.OutOfSequence)
	NotServing    = Rejection(ownership.NotServing)
	Released      = Rejection(ownership.Released)
)

const (
	// NotInitialized means that the raft group has not applied its first command (Init) yet.
	NotInitialized Rejection = 32 + iota
	// AlreadyInitialized means that the group has already applied an Init.
	AlreadyInitialized
	// RevisionNotIncreasing means that a write's revision is not above the shard's last one. It
	// indicates a bug in the sequencer or an owner, and raises an alarm.
	RevisionNotIncreasing
	// OutsideSpan means that a write touches a key outside the shard.
	OutsideSpan
	// SplitPending means that the shard has an unfinished split.
	SplitPending
	// BadSplit means that the child does not match the shard's current descriptor.
	BadSplit
	// NoSuchSplit means that the split has already finished, or never started.
	NoSuchSplit
	// Frozen means that the shard is being merged into its left neighbor, and accepts no changes.
	Frozen
	// MergePending means that the shard is already in a merge, or that its copy of the right
	// neighbor is already complete (sealed) and accepts no more chunks.
	MergePending
	// MergeOver means that the merge attempt has already ended.
	MergeOver
	// NoSuchMerge means that the shard is not in the required phase of that merge attempt.
	NoSuchMerge
	// BadMerge means that the neighbor or the data to absorb is invalid for this shard.
	BadMerge
	// Undecided means that the shard has an unfinished cross-shard transaction.
	Undecided
	// Surrendered means that the shard has permanently given up its keys in a merge.
	Surrendered
)

func (r Rejection) String() string {
	switch r {
	case NotInitialized:
		return "not initialized"
	case AlreadyInitialized:
		return "already initialized"
	case RevisionNotIncreasing:
		return "revision not increasing"
	case OutsideSpan:
		return "outside the shard's span"
	case SplitPending:
		return "a split is pending"
	case BadSplit:
		return "split does not fit the shard"
	case NoSuchSplit:
		return "no such split"
	case Frozen:
		return "the shard is frozen"
	case MergePending:
		return "a merge is pending"
	case MergeOver:
		return "the attempt to merge is over"
	case NoSuchMerge:
		return "no such merge"
	case BadMerge:
		return "merge does not fit the shard"
	case Undecided:
		return "a transaction is not settled"
	case Surrendered:
		return "the shard has surrendered"
	}
	if r < NotInitialized {
		return ownership.Rejection(r).String()
	}
	return fmt.Sprintf("rejection %d", uint8(r))
}

// Check accepts or rejects a command other than a batch of writes. Only Check and CheckWrites may
// reject a command. If an accepted command fails to apply, the member stops. If the cause is a
// corrupt store, only the replica stops.
func (s *State) Check(c *kvdpb.ShardCommand) Rejection {
	if in := c.GetInit(); in != nil {
		if s.Initialized {
			return AlreadyInitialized
		}
		return Accepted
	}
	if !s.Initialized {
		return NotInitialized
	}
	if s.frozenOut(c) {
		return Frozen
	}
	if r, ok := s.checkMerge(c); ok {
		return r
	}
	switch cmd := c.GetCommand().(type) {
	case *kvdpb.ShardCommand_Claim:
		o := s.Ownership
		r, _ := o.ApplyClaim(cmd.Claim)
		return Rejection(r)
	case *kvdpb.ShardCommand_Serving:
		o := s.Ownership
		return Rejection(o.ApplyServing(cmd.Serving.GetEpoch()))
	case *kvdpb.ShardCommand_Release:
		o := s.Ownership
		return Rejection(o.ApplyRelease(cmd.Release.GetEpoch()))
	case *kvdpb.ShardCommand_Split:
		return s.CheckSplit(cmd.Split)
	case *kvdpb.ShardCommand_Transactions:
		return s.checkTransactions(cmd.Transactions)
	case *kvdpb.ShardCommand_SplitDone:
		if r := s.Ownership.CheckServing(cmd.SplitDone.GetEpoch()); r != ownership.None {
			return Rejection(r)
		}
		if s.Pending == nil || s.Pending.GetShard() != cmd.SplitDone.GetChild() {
			return NoSuchSplit
		}
	case *kvdpb.ShardCommand_Leases:
		return s.checkLeases(cmd.Leases)
	}
	return Accepted
}

// checkLeases rejects a lease command that is out of sequence, or that changes a record of another
// shard.
func (s *State) checkLeases(c *kvdpb.ShardLeases) Rejection {
	if r := s.Ownership.CheckServing(c.GetEpoch()); r != ownership.None {
		return Rejection(r)
	}
	if c.GetSeq() != s.leaseSeq {
		return OutOfSequence
	}
	for _, l := range c.GetSet() {
		if !s.Span.Contains(keyspace.Lease(l.GetId())) {
			return OutsideSpan
		}
	}
	for _, id := range c.GetDrop() {
		if !s.Span.Contains(keyspace.Lease(id)) {
			return OutsideSpan
		}
	}
	return Accepted
}

// CheckSplit accepts a split only if the owner of its epoch is serving, no other split is pending,
// and the child takes the upper part of the shard's current key range.
func (s *State) CheckSplit(c *kvdpb.ShardSplit) Rejection {
	if r := s.Ownership.CheckServing(c.GetEpoch()); r != ownership.None {
		return Rejection(r)
	}
	if s.Pending != nil {
		return SplitPending
	}
	if s.Absorbing != nil {
		return MergePending
	}
	child := c.GetChild()
	if child.GetShard() == 0 || child.GetShard() == s.Desc.GetShard() ||
		bytes.Compare(child.GetStart(), s.Span.Start) <= 0 ||
		bytes.Compare(child.GetStart(), s.Span.End) >= 0 ||
		!bytes.Equal(child.GetEnd(), s.Span.End) ||
		c.GetGeneration() <= s.Desc.GetGeneration() || s.overlapsPrepared(child) {
		return BadSplit
	}
	return Accepted
}

// CheckWrites decides whether a batch of writes applies.
func (s *State) CheckWrites(b *command.Batch) Rejection {
	if !s.Initialized {
		return NotInitialized
	}
	if s.Frozen != nil {
		return Frozen
	}
	if r := s.Ownership.CheckWrite(b.Epoch, b.Seq); r != ownership.None {
		return Rejection(r)
	}
	last := s.LastRevision
	for i := range b.Txns {
		t := &b.Txns[i]
		if t.Revision <= last {
			return RevisionNotIncreasing
		}
		last = t.Revision
		for j := range t.Effects {
			if e := &t.Effects[j]; !s.Span.Contains(e.Key) || (e.Bulk != nil && !s.Span.ContainsSpan(e.BulkSpan())) {
				return OutsideSpan
			}
		}
	}
	return Accepted
}
