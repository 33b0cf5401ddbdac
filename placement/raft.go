package placement

import (
	"context"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Shard is the raft group ID of the placement group.
const Shard = 1

// Raft is the interface through which a Node uses the placement group's local replica.
type Raft interface {
	// Propose proposes a command through the local replica, which must be the raft leader, and
	// waits for the outcome. It never retries.
	Propose(ctx context.Context, cmd []byte) Proposed
	// ReadIndex returns once the local state machine has applied everything that
	// was committed when it was called.
	ReadIndex(ctx context.Context) error
	// Leader returns the leading replica (zero if unknown) and the term, as seen by the local
	// replica.
	Leader() (replica, term uint64)
	// TransferLeader asks the local replica, which must be the leader, to transfer leadership to
	// the given replica. The transfer is not guaranteed to happen.
	TransferLeader(replica uint64) error
	// Campaign starts an election immediately, even if there is a leader. It may fail silently.
	Campaign() error
	// Group returns the group's membership as of a linearizable read.
	Group(ctx context.Context) (multiraft.Membership, error)
	// AddNonVoting, AddVoter (which promotes a non-voting replica) and Remove change the raft
	// membership, provided that configChangeID is still current. A change may have been applied
	// even if the method returns an error. An implementation is allowed to reject all three calls
	// on a follower.
	AddNonVoting(ctx context.Context, replica, member, configChangeID uint64) error
	AddVoter(ctx context.Context, replica, member, configChangeID uint64) error
	Remove(ctx context.Context, replica, configChangeID uint64) error
}

// Fate classifies the outcome of a proposal.
type Fate uint8

const (
	// Unknown means that the proposal may or may not be applied.
	Unknown Fate = iota
	// Applied means that the state machine processed the proposal. It may have rejected the
	// command.
	Applied
	// NotAppended means that the proposal is in no log and will never be applied.
	NotAppended
)

// Proposed is the outcome of a proposal.
type Proposed struct {
	Fate Fate
	// Result is set if the fate is Applied.
	Result *kvdpb.PlacementResult
	// Err is the reason if Fate is not Applied.
	Err error
}

// ok reports whether the command was applied and not rejected.
func (p Proposed) ok() bool {
	return p.Fate == Applied && p.Result.GetRejection() == kvdpb.PlacementResult_NONE
}
