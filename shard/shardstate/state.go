package shardstate

import (
	"encoding/binary"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/protoutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// These are the names of the local records (unversioned metadata) in which a store keeps its
// shard's state.
var (
	// StateRecord holds a kvdpb.ShardState; it is written when it changes.
	StateRecord = []byte("shard")
	// ProgressRecord holds the fields that change with every batch of writes.
	ProgressRecord = []byte("shard-progress")
)

const (
	ProgressFormat = 1
	progressLen    = 1 + 2*8
)

// State is the replicated state of a shard other than its keys. It depends only on the log. The
// messages and spans that it points to are immutable.
type State struct {
	Ownership ownership.State
	// level is the log's compatibility level, which selects the behavior of commands that changed
	// between levels.
	level version.Level
	// Desc is the shard's descriptor. It is nil until the Init command applies, unless a split or a
	// restore created the store with a descriptor.
	Desc *kvdpb.Descriptor
	Span keyspace.Span
	// Pending is the child shard of an unfinished split. PendingRevision is this shard's last
	// revision when that split applied.
	Pending         *kvdpb.Descriptor
	PendingRevision int64
	Initialized     bool
	// LastRevision is the largest revision that this shard has applied, or has inherited from its
	// parent in a split. The store of a split's child may have a larger revision. That happens if
	// the parent applied more writes before it created the child's store.
	LastRevision int64
	Txns         TxnTable
	// leaseSeq is the sequence number of the epoch's next lease command.
	leaseSeq uint64
	// During a merge, Frozen is set in the right shard and Absorbing in the left shard. MergeFloor
	// is the highest number of a merge attempt that has ended in this shard.
	Frozen     *kvdpb.ShardFrozen
	Absorbing  *kvdpb.ShardAbsorbing
	MergeFloor uint64
}

// SpanOf returns a descriptor's key range.
func SpanOf(d *kvdpb.Descriptor) keyspace.Span {
	return keyspace.Span{Start: d.GetStart(), End: d.GetEnd()}
}

// Record encodes the value of StateRecord.
func (s *State) Record() ([]byte, error) {
	o := s.Ownership.Proto()
	// The sequence number is stored in ProgressRecord instead.
	o.NextSeq = 0
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(&kvdpb.ShardState{
		Descriptor_:     s.Desc,
		Ownership:       o,
		Initialized:     s.Initialized,
		Pending:         s.Pending,
		PendingRevision: s.PendingRevision,
		LeaseSeq:        s.leaseSeq,
		Frozen:          s.Frozen,
		Absorbing:       s.Absorbing,
		MergeFloor:      s.MergeFloor,
		Level:           uint32(s.level),
	})
	if err != nil {
		return nil, fmt.Errorf("encode shard state: %w", err)
	}
	return b, nil
}

// AppendProgress appends the value of ProgressRecord to dst.
func (s *State) AppendProgress(dst []byte) []byte {
	dst = append(dst, ProgressFormat)
	dst = binary.BigEndian.AppendUint64(dst, s.Ownership.NextSeq)
	return binary.BigEndian.AppendUint64(dst, uint64(s.LastRevision))
}

// LoadFrom reads the state from a store or a snapshot, where it is kept in StateRecord and
// ProgressRecord.
func (s *State) LoadFrom(from interface {
	GetLocal(name []byte) ([]byte, error)
}) error {
	record, err := from.GetLocal(StateRecord)
	if err != nil {
		return err
	}
	progress, err := from.GetLocal(ProgressRecord)
	if err != nil {
		return err
	}
	return s.Load(record, progress)
}

// Load reads the state from its records, either of which may be absent.
func (s *State) Load(record, progress []byte) error {
	*s = State{Txns: s.Txns}
	var m kvdpb.ShardState
	if err := proto.Unmarshal(record, &m); err != nil {
		return fmt.Errorf("decode shard state: %w", err)
	}
	if err := understoodState(&m); err != nil {
		return err
	}
	s.level = version.Level(m.GetLevel())
	s.Ownership = ownership.FromProto(m.GetOwnership())
	s.Desc = m.GetDescriptor_()
	s.Span = SpanOf(s.Desc)
	s.Pending = m.GetPending()
	s.PendingRevision = m.GetPendingRevision()
	s.Initialized = m.GetInitialized()
	s.leaseSeq = m.GetLeaseSeq()
	s.Frozen, s.Absorbing, s.MergeFloor = m.GetFrozen(), m.GetAbsorbing(), m.GetMergeFloor()
	if progress == nil {
		return nil
	}
	if len(progress) != progressLen || progress[0] != ProgressFormat {
		return fmt.Errorf("decode shard progress: %d bytes of unknown form", len(progress))
	}
	s.Ownership.NextSeq = binary.BigEndian.Uint64(progress[1:])
	s.LastRevision = int64(binary.BigEndian.Uint64(progress[9:]))
	return nil
}

// Seed returns the state records with which the child shard of the pending split starts. They
// depend only on the Split entry.
func (s *State) Seed() (map[string][]byte, error) {
	child := State{
		level:        s.level,
		Desc:         s.Pending,
		Span:         SpanOf(s.Pending),
		LastRevision: s.PendingRevision,
	}
	record, err := child.Record()
	if err != nil {
		return nil, err
	}
	return map[string][]byte{
		string(StateRecord):    record,
		string(ProgressRecord): child.AppendProgress(nil),
	}, nil
}

func cloneDescriptor(d *kvdpb.Descriptor) *kvdpb.Descriptor {
	return proto.Clone(d).(*kvdpb.Descriptor)
}

func (s *State) raise(level uint32) { s.level = max(s.level, version.Level(level)) }

// Understood returns an error if this build cannot apply a command exactly as the proposer's build
// would.
func Understood(c *kvdpb.ShardCommand) error {
	if c.GetCommand() == nil {
		return &protoutil.UnknownFieldError{What: "a command of the shard"}
	}
	if max(c.GetClaim().GetLevel(), c.GetRaise().GetLevel()) > uint32(version.Newest) {
		return &protoutil.UnknownFieldError{What: "the shard's log"}
	}
	return protoutil.CheckKnownFields(c)
}

func understoodState(s *kvdpb.ShardState) error {
	if s.GetLevel() > uint32(version.Newest) {
		return &protoutil.UnknownFieldError{What: "the shard's state"}
	}
	return protoutil.CheckKnownFields(s)
}
