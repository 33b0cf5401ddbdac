package shardstate

import (
	"bytes"
	"fmt"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Rejection says why a command has no effect. It is decided from the replicated
// state and the command alone, on all replicas alike. Its number travels in the
// outcome of a proposal.
type Rejection uint8

// The first numbers are package ownership's.
const (
	// Accepted: the command applies.
	Accepted = Rejection(ownership.None)
	// WrongEpoch, OutOfSequence, NotServing, Released: see package ownership.
	WrongEpoch    = Rejection(ownership.WrongEpoch)
	OutOfSequence = Rejection(ownership.OutOfSequence)
	NotServing    = Rejection(ownership.NotServing)
	Released      = Rejection(ownership.Released)
)

const (
	// NotInitialized: the group has not applied its Init yet.
	NotInitialized Rejection = 32 + iota
	// AlreadyInitialized: the group has applied an Init before.
	AlreadyInitialized
	// RevisionNotIncreasing: a write carries a revision that is not above the
	// shard's last one. It never happens unless the sequencer or an owner is
	// broken, and raises an alarm.
	RevisionNotIncreasing
	// OutsideSpan: a write touches a key that the shard does not hold.
	OutsideSpan
	// SplitPending: the shard has a split that is not done.
	SplitPending
	// BadSplit: the child does not fit the shard as it is now.
	BadSplit
	// NoSuchSplit: the split is done already, or never was.
	NoSuchSplit
	// Frozen: the shard is being merged away, and nothing of it changes.
	Frozen
	// MergePending: the shard is already in a merge, or its copy is already sealed.
	MergePending
	// MergeOver: the attempt to merge is over.
	MergeOver
	// NoSuchMerge: the shard is not in the required phase of that merge attempt.
	NoSuchMerge
	// BadMerge: what is to be absorbed does not fit the shard.
	BadMerge
	// Unsettled: a cross-shard transaction is not settled here.
	Unsettled
	// Surrendered: the shard has given its keys up permanently.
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
	case Unsettled:
		return "a transaction is not settled"
	case Surrendered:
		return "the shard has surrendered"
	}
	if r < NotInitialized {
		return ownership.Rejection(r).String()
	}
	return fmt.Sprintf("rejection %d", uint8(r))
}

// Check decides whether a command other than a batch of writes applies. Only Check and CheckWrites
// may reject a command. Any later failure stops the member, or only the replica if its store is
// corrupt.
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

// CheckSplit rejects a split unless its epoch serves, no other split is pending,
// and the child takes the right part of the shard as it is now.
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
