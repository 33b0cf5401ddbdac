package shardstate

import (
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// View is an immutable copy of the replicated state, for goroutines other than the apply goroutine.
// A View is not updated when writes apply. So it does not hold the shard's revision, and the
// sequence number in its field Ownership may be stale.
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

// View returns a view of the state after the command at index.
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

// Generation returns the generation of the shard's descriptor, or 0 if there is none yet.
func (v *View) Generation() uint64 { return v.Desc.GetGeneration() }

// Moving reports whether a span belongs to the child of a split that has applied but is not
// finished.
func (v *View) Moving(s keyspace.Span) bool {
	if v.Pending == nil {
		return false
	}
	return keyspace.Span{Start: v.Span.Start, End: v.Pending.GetEnd()}.ContainsSpan(s)
}
