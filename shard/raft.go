package shard

import (
	"context"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/shard/pipeline"
)

// Raft is the shard's raft group. Its methods match those of *multiraft.Host, which [Bind] adapts.
// The state machine never calls it.
type Raft interface {
	// Propose appends a command to the log if this replica is the raft leader. An error means that
	// it was not appended. The caller may reuse cmd after Propose returns.
	Propose(cmd []byte) (Proposal, error)
	// ProposeAfter is like Propose, but cmd enters the log only if all commands in first are
	// appended directly before it.
	ProposeAfter(first [][]byte, cmd []byte) (Proposal, error)
	// ReadIndex returns once this replica has applied what was committed when the
	// call began.
	ReadIndex(ctx context.Context) error
	// TransferLeader requests a leadership transfer, which may not happen.
	TransferLeader(to uint64) error
}

// Proposal is a proposed command whose outcome is pending.
type Proposal = pipeline.Proposal

// Bind returns the [Raft] interface to the given shard's raft group on h.
func Bind(h *multiraft.Host, shard uint64) Raft { return &hostGroup{host: h, shard: shard} }

type hostGroup struct {
	host  *multiraft.Host
	shard uint64
}

func (g *hostGroup) Propose(cmd []byte) (Proposal, error) {
	p, err := g.host.Propose(g.shard, cmd)
	if err != nil {
		return nil, err
	}
	return p, nil
}

func (g *hostGroup) ProposeAfter(first [][]byte, cmd []byte) (Proposal, error) {
	p, err := g.host.ProposeAfter(g.shard, first, cmd)
	if err != nil {
		return nil, err
	}
	return p, nil
}

func (g *hostGroup) ReadIndex(ctx context.Context) error { return g.host.ReadIndex(ctx, g.shard) }

func (g *hostGroup) TransferLeader(to uint64) error { return g.host.TransferLeader(g.shard, to) }
