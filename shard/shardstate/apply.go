package shardstate

import (
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
)

// Apply applies a command that Check has accepted. For a claim, it reports whether the new epoch
// directly follows an epoch of the same process.
func (s *State) Apply(c *kvdpb.ShardCommand) (direct bool) {
	switch cmd := c.GetCommand().(type) {
	case *kvdpb.ShardCommand_Init:
		if s.Desc == nil {
			s.Desc = cmd.Init.GetDescriptor_()
			s.Span = SpanOf(s.Desc)
		}
		s.Initialized = true
	case *kvdpb.ShardCommand_Claim:
		_, direct = s.Ownership.ApplyClaim(cmd.Claim)
		s.raise(cmd.Claim.GetLevel())
		s.leaseSeq = 0
	case *kvdpb.ShardCommand_Serving:
		s.Ownership.ApplyServing(cmd.Serving.GetEpoch())
	case *kvdpb.ShardCommand_Release:
		s.Ownership.ApplyRelease(cmd.Release.GetEpoch())
	case *kvdpb.ShardCommand_Split:
		s.applySplit(cmd.Split)
	case *kvdpb.ShardCommand_SplitDone:
		s.Pending, s.PendingRevision = nil, 0
	case *kvdpb.ShardCommand_Leases:
		s.leaseSeq++
	case *kvdpb.ShardCommand_Raise:
		s.raise(cmd.Raise.GetLevel())
	default:
		s.applyMerge(c)
	}
	return direct
}

// applySplit shrinks the shard and records the child. The child's data stays in the store until
// SplitDone.
func (s *State) applySplit(c *kvdpb.ShardSplit) {
	child := cloneDescriptor(c.GetChild())
	child.Generation = c.GetGeneration()
	parent := cloneDescriptor(s.Desc)
	parent.End = child.GetStart()
	parent.Generation = c.GetGeneration()
	s.Desc, s.Span = parent, SpanOf(parent)
	s.Pending, s.PendingRevision = child, s.LastRevision
}

// ApplyWrites applies a batch that CheckWrites has accepted.
func (s *State) ApplyWrites(b *command.Batch) {
	s.Ownership.ApplyWrite()
	if n := len(b.Txns); n > 0 {
		s.LastRevision = b.Txns[n-1].Revision
	}
}
