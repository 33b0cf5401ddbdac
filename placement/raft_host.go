package placement

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var _ multiraft.StateMachine = (*Machine)(nil)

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

func (r hostRaft) TransferLeader(replica uint64) error {
	return r.host.TransferLeader(r.group, replica)
}

func (r hostRaft) Campaign() error { return r.host.Campaign(r.group) }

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
