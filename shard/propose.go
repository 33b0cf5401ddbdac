package shard

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// proposer proposes the commands other than writes.
type proposer struct{ cfg *Config }

// propose proposes commands in order and waits until they are applied locally. It stops at the
// first error. A rejection is returned as a *RejectedError.
func (q proposer) propose(ctx context.Context, all ...*kvdpb.ShardCommand) error {
	ctx, cancel := context.WithTimeout(ctx, q.cfg.waits.propose)
	defer cancel()
	proposals := make([]Proposal, 0, len(all))
	var refused error
	for _, c := range all {
		b, err := proto.Marshal(c)
		if err != nil {
			return fmt.Errorf("encode command: %w", err)
		}
		if command.IsBatch(b) {
			return errors.New("command looks like a batch of writes")
		}
		p, err := q.cfg.Raft.Propose(b)
		if err != nil {
			refused = &notAppendedError{err}
			break
		}
		proposals = append(proposals, p)
	}
	for _, p := range proposals {
		if err := awaitProposal(ctx, p); err != nil {
			return err
		}
	}
	return refused
}

// awaitProposal waits until a proposal is applied here.
func awaitProposal(ctx context.Context, p Proposal) error {
	select {
	case s := <-p.Done():
		switch o := p.Outcome(s); o.Kind {
		case multiraft.Applied:
			if rejection := shardstate.Rejection(o.Result); rejection != shardstate.Accepted {
				return &RejectedError{Rejection: rejection}
			}
			return nil
		case multiraft.NotAppended:
			return &notAppendedError{o.Err}
		default:
			return fmt.Errorf("proposal of unknown fate: %w", o.Err)
		}
	case <-ctx.Done():
		return fmt.Errorf("proposal of unknown fate: %w", ctx.Err())
	}
}

// proposeFrozen proposes c, a Split or Freeze command. The owner has already stopped serving the
// affected keys. proposeFrozen retries until the command applies or the epoch ends.
//
// On an error it ends the ownership. The keys then stay unavailable until the next owner learns
// from the log whether the command applied.
func (t *tenure) proposeFrozen(ctx context.Context, what string, c *kvdpb.ShardCommand, applied func() bool) error {
	for {
		err := t.proposer.propose(ctx, c)
		if applied() {
			return nil
		}
		var rejected *RejectedError
		switch {
		case errors.As(err, &rejected), t.Over():
		case ctx.Err() != nil:
			err = ctx.Err()
		default:
			timeutil.Sleep(ctx, driveRetryFirst)
			continue
		}
		t.End()
		return fmt.Errorf("%s shard %d: %w", what, t.cfg.Shard, err)
	}
}

// proposeMerge proposes a step of a merge. It succeeds if the callback applied then finds the step
// in the shard's merge state, even if this proposal failed. An earlier proposal may have performed
// the step.
func (r *Replica) proposeMerge(ctx context.Context, what string, c *kvdpb.ShardCommand, applied func(shardstate.MergeState) bool) error {
	err := r.proposer.propose(ctx, c)
	if applied(r.Merge()) {
		return nil
	}
	if err == nil {
		err = errors.New("it had no effect")
	}
	return fmt.Errorf("%s shard %d: %w", what, r.cfg.Shard, err)
}

// RejectedError means that a command was applied and had no effect.
type RejectedError struct{ Rejection shardstate.Rejection }

func (e *RejectedError) Error() string { return "command was rejected: " + e.Rejection.String() }

// notAppendedError means that a command never reached the log.
type notAppendedError struct{ err error }

func (e *notAppendedError) Error() string { return "not proposed: " + e.err.Error() }

func (e *notAppendedError) Unwrap() error { return e.err }

// Compact proposes that history below rev may be garbage collected. It is idempotent, and does
// nothing on a replica that is not the owner.
func (r *Replica) Compact(ctx context.Context, rev int64) error {
	if !r.Serving() || r.Store().CompactRevision() >= rev {
		return nil
	}
	err := r.proposer.propose(ctx, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Compact{
		Compact: &kvdpb.ShardCompact{Revision: rev}}})
	if err != nil {
		return fmt.Errorf("compact shard %d at revision %d: %w", r.cfg.Shard, rev, err)
	}
	return nil
}

// Nudge proposes a no-op entry and waits until it is applied.
func (r *Replica) Nudge(ctx context.Context) error {
	err := r.proposer.propose(ctx, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Compact{
		Compact: &kvdpb.ShardCompact{Revision: r.Store().CompactRevision()}}})
	if err != nil {
		return fmt.Errorf("shard %d: %w", r.cfg.Shard, err)
	}
	return nil
}
