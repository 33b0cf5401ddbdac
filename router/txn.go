package router

import (
	"context"
	"crypto/rand"
	"errors"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/coordinator"
	"github.com/kvd-io/kvd/shard/eval"
)

// transactions executes cross-shard transactions. It also helps shards to finish the transactions
// of failed coordinators.
type transactions struct {
	shardClient *shardClient
	reads       *reader
	tasks       *tasks
	// coordinator runs this member's parallel commits.
	coordinator *coordinator.Coordinator
	// spreadUntil is the monotonic time at which spreadMemory ends.
	spreadUntil atomic.Int64
}

// Settle sends the outcome of a cross-shard transaction to all participating shards. It returns nil
// once each shard has applied the outcome.
func (r *Router) Settle(ctx context.Context, record *kvdpb.TxnRecord) error {
	var group errgroup.Group
	for _, p := range record.GetParticipants() {
		group.Go(func() error {
			return r.txns.sendStepToAll(ctx, keyspace.Span{Start: p.GetStart(), End: p.GetEnd()}, &kvdpb.PartRequest{
				Txn: record.GetTxn(), Step: &kvdpb.PartRequest_Decide{Decide: &kvdpb.PartDecide{Revision: record.GetRevision()}}})
		})
	}
	return group.Wait()
}

// Inquire asks the shard that contains record.Anchor what it knows about a cross-shard transaction.
// The shard aborts a transaction that it has not logged and whose coordinator is lost.
func (r *Router) Inquire(ctx context.Context, record *kvdpb.TxnRecord) (*kvdpb.PartReply, error) {
	return r.txns.sendStep(ctx, keyspace.Key(record.GetAnchor()), &kvdpb.PartRequest{
		Txn: record.GetTxn(), Step: &kvdpb.PartRequest_Inquire{Inquire: &kvdpb.PartInquire{Record: record}}}, false)
}

// doAcross evaluates a cross-shard transaction alone, on this member.
func (x *transactions) doAcross(ctx context.Context, req *pb.TxnRequest) (Response, error) {
	if isReadOnly(req) {
		return x.reads.readAcross(ctx, req)
	}
	return x.runLatched(ctx, req, func(ctx context.Context, r *latchedReader) (*eval.Result, error) { return r.evaluate(ctx) })
}

// runLatched latches the keys of req, calls run to compute the writes, and commits them. It retries
// attempts that are known not to have committed.
func (x *transactions) runLatched(ctx context.Context, req *pb.TxnRequest, run evaluator) (Response, error) {
	f := x.shardClient.takeFlight()
	defer x.shardClient.putFlight(f)
	for attempt := 0; ; attempt++ {
		a := &latchedTxn{x: x, req: req, run: run, attempt: attempt, id: make([]byte, 16)}
		// crypto/rand.Read never fails.
		_, _ = rand.Read(a.id)
		attemptCtx, discard := memlimit.Temporary(ctx)
		res, err := a.try(attemptCtx)
		if err == nil {
			x.shardClient.waits.served(noShard)
		}
		var aborted *errAgain
		if !errors.As(err, &aborted) {
			return res, err
		}
		discard()
		x.shardClient.learnFrom(aborted.cause)
		backOff(ctx, attempt, aborted.cause)
		if err := x.shardClient.pause(ctx, f, nil, attempt, aborted.cause); err != nil {
			return Response{}, err
		}
	}
}

// deleteAcross executes a range delete as a transaction, because it crosses shards or because its
// response is too large to be forwarded.
func (x *transactions) deleteAcross(ctx context.Context, f *flight, req *pb.DeleteRangeRequest, large bool) (res Response, err error) {
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: req}}}}
	if large {
		res, err = x.doAcross(ctx, txn)
	} else {
		res, err = x.write(ctx, f, &op{kind: link.OpTxn, txn: txn, write: true})
	}
	if err != nil {
		return Response{}, err
	}
	whole, err := decoded(res, &pb.TxnResponse{})
	if err != nil || len(whole.Responses) != 1 || whole.Responses[0].GetResponseDeleteRange() == nil {
		return Response{}, &shard.AmbiguousError{Cause: link.ErrFrame}
	}
	m := whole.Responses[0].GetResponseDeleteRange()
	m.Header = &pb.ResponseHeader{Revision: res.Revision}
	return Response{Message: m, Revision: res.Revision}, nil
}

// sendStep sends a step of a cross-shard transaction to the owner of the shard that contains span.
// If once is set, a step that may have been executed is not retried.
func (x *transactions) sendStep(ctx context.Context, span keyspace.Span, m *kvdpb.PartRequest, once bool) (*kvdpb.PartReply, error) {
	res, err := x.shardClient.requestOwner(ctx, &op{kind: link.OpPart, part: m, span: span, write: once})
	if err != nil {
		return nil, err
	}
	return res.partReply()
}

// sendStepToAll sends a step of a cross-shard transaction to the owner of every shard that overlaps
// span.
func (x *transactions) sendStepToAll(ctx context.Context, span keyspace.Span, m *kvdpb.PartRequest) error {
	pieces, ok := x.shardClient.routes.split(span)
	if !ok {
		return errNoRoute
	}
	for i := range pieces {
		_, err := x.sendStep(ctx, pieces[i].span, m, false)
		if errors.Is(err, errSplit) {
			err = x.sendStepToAll(ctx, pieces[i].span, m)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
