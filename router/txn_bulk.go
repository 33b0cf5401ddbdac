package router

import (
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/eval"
)

// evaluator computes the effects of a transaction while its keys are latched.
type evaluator func(ctx context.Context, r *latchedReader) (*eval.Result, error)

// TxnIf runs a transaction that may write, but only if the function check returns nil. check runs
// while all keys of the transaction are latched, and runs again for each retry.
func (r *Router) TxnIf(ctx context.Context, req *pb.TxnRequest, check func(context.Context) error) (revision int64, err error) {
	res, err := r.txns.runLatched(ctx, req, func(ctx context.Context, reader *latchedReader) (*eval.Result, error) {
		if err := check(ctx); err != nil {
			return nil, err
		}
		return reader.evaluate(ctx)
	})
	return res.Revision, clientError(err)
}

// DeleteLeased deletes all keys within spans that are attached to the given lease. It deletes them
// in one revision, as bulk deletes that do not list the individual keys. The spans must hold user
// keys, be sorted and not overlap. The function check works as in TxnIf.
func (r *Router) DeleteLeased(ctx context.Context, lease int64, spans []keyspace.Span, check func(context.Context) error) (revision int64, err error) {
	// Build a transaction that is never evaluated. It only lists the spans to latch.
	latched := &pb.TxnRequest{}
	for _, span := range spans {
		keys := subRange(&pb.RangeRequest{}, span)
		latched.Success = append(latched.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{
			RequestDeleteRange: &pb.DeleteRangeRequest{Key: keys.Key, RangeEnd: keys.RangeEnd}}})
	}
	res, err := r.txns.runLatched(ctx, latched, func(ctx context.Context, reader *latchedReader) (*eval.Result, error) {
		if err := check(ctx); err != nil {
			return nil, err
		}
		res := &eval.Result{Txn: &pb.TxnResponse{}}
		for _, span := range spans {
			effects, err := reader.planBulkDelete(ctx, span, lease)
			if err != nil {
				return nil, err
			}
			res.Effects = append(res.Effects, effects...)
		}
		return res, nil
	})
	return res.Revision, clientError(err)
}

// PlanBulkDelete implements eval.BulkDeleter.
func (l *latchedReader) PlanBulkDelete(ctx context.Context, span keyspace.Span) ([]mvcc.Effect, error) {
	return l.planBulkDelete(ctx, span, 0)
}

// planBulkDelete returns one bulk delete for each shard that has keys to delete in span. It asks
// the owners in parallel to count these keys. If lease is not 0, only the keys that are attached to
// that lease count.
func (l *latchedReader) planBulkDelete(ctx context.Context, span keyspace.Span, lease int64) ([]mvcc.Effect, error) {
	effects := make([]mvcc.Effect, len(l.a.parts))
	var group errgroup.Group
	group.SetLimit(maxParallel)
	for i, p := range l.a.parts {
		piece := span.Intersect(p.extent)
		if piece.Empty() {
			continue
		}
		p.used = true
		m := l.a.request(p)
		m.Step = &kvdpb.PartRequest_Scan{Scan: &kvdpb.PartScan{Start: piece.Start, End: piece.End, BulkDelete: true, Lease: lease}}
		group.Go(func() error {
			reply, err := l.a.x.sendStep(ctx, piece, m, true)
			if n := reply.GetCount(); n > 0 {
				effects[i] = mvcc.Effect{Key: piece.Start, Tombstone: true, Bulk: &mvcc.BulkDelete{End: piece.End, Count: n, Lease: lease}}
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(effects, func(e mvcc.Effect) bool { return e.Bulk == nil }), nil
}
