package shardstate

import (
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// View is the replicated state as of the last commit, for goroutines other than the apply
// goroutine. Writes do not update it, so its sequence and revision are stale.
type View struct {
	// Index is the raft index of the command that produced this view.
	Index       uint64
	Ownership   ownership.State
	Level       version.Level
	Desc        *kvdpb.Descriptor
	Span        keyspace.Span
	Pending     *kvdpb.Descriptor
	Initialized bool
	Frozen      *kvdpb.ShardFrozen
	Absorbing   *kvdpb.ShardAbsorbing
	MergeFloor  uint64
}

// View shows the state as of the command at index.
func (s *State) View(index uint64) *View {
	return &View{
		Index:       index,
		Ownership:   s.Ownership,
		Level:       s.level,
		Desc:        s.Desc,
		Span:        s.Span,
		Pending:     s.Pending,
		Initialized: s.Initialized,
		Frozen:      s.Frozen,
		Absorbing:   s.Absorbing,
		MergeFloor:  s.MergeFloor,
	}
}

// State returns a partial State of an initialized shard. It suffices for checks that do not use the
// sequence number, the last revision or the transaction table.
func (v *View) State() State {
	return State{
		Ownership: v.Ownership, level: v.Level, Desc: v.Desc, Span: v.Span, Pending: v.Pending, Initialized: true,
		Frozen: v.Frozen, Absorbing: v.Absorbing, MergeFloor: v.MergeFloor,
	}
}

// Generation of the shard's descriptor; 0 before there is one.
func (v *View) Generation() uint64 { return v.Desc.GetGeneration() }

// Moving reports whether a span outside the shard's own is on its way to a child whose split
// applied but is not done.
func (v *View) Moving(s keyspace.Span) bool {
	if v.Pending == nil {
		return false
	}
	return keyspace.Span{Start: v.Span.Start, End: v.Pending.GetEnd()}.ContainsSpan(s)
}
