package placement

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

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
	// Position is [multiraft.Host.Position]. It does not block.
	Position() (term, change uint64, committed bool)
	// TransferLeader asks the local replica, which must be the leader, to transfer leadership to
	// the given replica. The transfer is not guaranteed to happen.
	TransferLeader(replica uint64) error
	// Campaign starts an election immediately, even if there is a leader. It may fail silently.
	Campaign() error
	// HeardFrom returns when the last Raft message from a member arrived, or zero if that is
	// unknown. A new sequencer uses it to estimate when its predecessor stopped.
	HeardFrom(member uint64) time.Time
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

// hostRaft implements Raft on a multiraft host.
type hostRaft struct {
	host  *multiraft.Host
	group uint64
}

// Bind returns a [Raft] for the placement group's replica that runs on host with the given group
// ID.
func Bind(host *multiraft.Host, group uint64) Raft { return hostRaft{host, group} }

func (r hostRaft) Propose(ctx context.Context, cmd []byte) Proposed {
	p, err := r.host.Propose(r.group, cmd)
	if err != nil {
		return Proposed{Fate: NotAppended, Err: err}
	}
	switch o := p.Wait(ctx); o.Kind {
	case multiraft.Applied:
		res := &kvdpb.PlacementResult{}
		if err := proto.Unmarshal(o.Data, res); err != nil {
			return Proposed{Err: fmt.Errorf("decode result: %w", err)}
		}
		return Proposed{Fate: Applied, Result: res}
	case multiraft.NotAppended:
		return Proposed{Fate: NotAppended, Err: o.Err}
	default:
		return Proposed{Err: o.Err}
	}
}

func (r hostRaft) ReadIndex(ctx context.Context) error { return r.host.ReadIndex(ctx, r.group) }

func (r hostRaft) Leader() (replica, term uint64) {
	replica, term, known := r.host.Leader(r.group)
	if !known {
		return 0, term
	}
	return replica, term
}

func (r hostRaft) Position() (term, change uint64, committed bool) { return r.host.Position(r.group) }

func (r hostRaft) TransferLeader(replica uint64) error {
	return r.host.TransferLeader(r.group, replica)
}

func (r hostRaft) Campaign() error { return r.host.Campaign(r.group) }

func (r hostRaft) HeardFrom(member uint64) time.Time { return r.host.HeardFrom(member) }

func (r hostRaft) Group(ctx context.Context) (multiraft.Membership, error) {
	return r.host.Membership(ctx, r.group)
}

func (r hostRaft) AddNonVoting(ctx context.Context, replica, member, configChangeID uint64) error {
	return r.host.AddNonVoting(ctx, r.group, replica, member, configChangeID)
}

func (r hostRaft) AddVoter(ctx context.Context, replica, member, configChangeID uint64) error {
	return r.host.AddReplica(ctx, r.group, replica, member, configChangeID)
}

func (r hostRaft) Remove(ctx context.Context, replica, configChangeID uint64) error {
	return r.host.RemoveReplica(ctx, r.group, replica, configChangeID)
}
