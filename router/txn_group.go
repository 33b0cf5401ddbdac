package router

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/eval"
)

// This file sends cross-shard transactions to the member that coordinates their parallel commit.

// spreadMemory is how long a member sends all its cross-shard transactions to the sequencer's
// member after one of them had several owners. Two coordinators would have to take turns in the
// shards that they share, with smaller groups.
const spreadMemory = 2 * time.Second

// write executes q, a cross-shard transaction that may write.
func (x *transactions) write(ctx context.Context, f *flight, q *op) (Response, error) {
	q.kind = link.OpCrossTxn
	for attempt := 0; ; attempt++ {
		res, err := x.sendToCoordinator(ctx, f, q, x.chooseCoordinator(attempt, func() []eval.Touch { return eval.Spans(q.txn) }))
		switch {
		case err == nil:
			x.shardClient.waits.served(noShard)
			return Response{Message: res.Msg, Body: res.Body, Revision: res.Revision}, nil
		case isTooLarge(err):
			return x.doAcross(ctx, q.txn)
		case !hadNoEffect(err):
			return Response{}, err
		}
		if err := x.shardClient.pause(ctx, f, nil, attempt, err); err != nil {
			return Response{}, err
		}
	}
}

// isTooLarge reports whether a transaction was refused because of its size or that of its response.
func isTooLarge(err error) bool {
	return judge(err) != unknown && (errors.Is(err, link.ErrTooLarge) || errors.Is(err, peer.ErrFrameTooLarge))
}

// hadNoEffect reports whether a transaction or one of its steps was refused, and may be repeated.
func hadNoEffect(err error) bool {
	v := judge(err)
	return v == stale || v == later || v == final && errors.Is(err, shard.ErrLatchLost)
}

// chooseCoordinator returns the member that should commit a transaction, or 0 if none is known.
// That is the sequencer's member, unless another one owns all the transaction's shards.
func (x *transactions) chooseCoordinator(attempt int, keys func() []eval.Touch) uint64 {
	// Routes may be outdated, and only the sequencer's member can do without them.
	if attempt == 0 && timeutil.MonoNow() >= x.spreadUntil.Load()-int64(spreadMemory/2) {
		member := x.soleOwner(keys())
		if member == 0 {
			x.spreadUntil.Store(timeutil.MonoAfter(spreadMemory))
		} else if timeutil.MonoNow() >= x.spreadUntil.Load() {
			return member
		}
	}
	return x.shardClient.cfg.SequencerMember()
}

// soleOwner returns the member that owns all the keys, or 0 if there is no such member.
func (x *transactions) soleOwner(keys []eval.Touch) (member uint64) {
	for _, t := range keys {
		for rest := t.Span; !rest.Empty(); {
			d := x.shardClient.routes.lookup(rest.Start)
			if d == nil {
				return 0
			}
			own, _, _ := x.shardClient.owner(d.Shard)
			if own.member == 0 || member != 0 && own.member != member {
				return 0
			}
			member, rest.Start = own.member, d.End
		}
	}
	return member
}

// sendToCoordinator sends a transaction once.
func (x *transactions) sendToCoordinator(ctx context.Context, f *flight, q *op, member uint64) (result, error) {
	sc := x.shardClient
	var local executor
	switch member {
	case 0:
		return result{}, errNoRoute
	case sc.cfg.Member:
		local = x
	}
	return sc.send(ctx, f, q, link.NoShard, local, member)
}

// submit commits the transaction, which holds its latches and is evaluated, in a group.
func (a *latchedTxn) submit(ctx context.Context) (revision int64, err error) {
	step, keys := &kvdpb.PartSubmit{}, make([]eval.Touch, len(a.parts))
	for i, p := range a.parts {
		keys[i].Span = p.extent
		step.Parts = append(step.Parts, &kvdpb.SubmittedPart{Span: &kvdpb.KeySpan{Start: p.extent.Start, End: p.extent.End}, Effects: p.effects})
	}
	q := &op{kind: link.OpPart, write: true, part: &kvdpb.PartRequest{Txn: a.id, Step: &kvdpb.PartRequest_Submit{Submit: step}}}
	f := a.x.shardClient.takeFlight()
	defer a.x.shardClient.putFlight(f)
	res, err := a.x.sendToCoordinator(ctx, f, q, a.x.chooseCoordinator(a.attempt, func() []eval.Touch { return keys }))
	if err == nil {
		res.Body.Free()
		return res.Revision, nil
	}
	// This is safe even if the outcome is unknown. The owners keep the latches that a group uses.
	a.abandon()
	switch {
	case hadNoEffect(err):
		return 0, &errAgain{err}
	case isTooLarge(err):
		return 0, rpctypes.ErrGRPCRequestTooLarge
	case errors.Is(err, context.DeadlineExceeded):
		return 0, errTimeout
	}
	return 0, err
}
