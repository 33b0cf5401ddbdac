package eval

import (
	"context"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Reader is a consistent view of a shard's keys. Keys are encoded (package keyspace), and revision
// 0 means the newest. *mvcc.Snapshot implements it.
type Reader interface {
	Head(key []byte) (mvcc.Head, error)
	Get(key []byte, rev int64) (*mvccpb.KeyValue, error)
	Range(ctx context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error
	Count(ctx context.Context, span keyspace.Span, rev int64) (int64, error)
}

// Attacher is a Reader that also knows whether a key may be attached to a lease.
//
// A Reader needs it only if it evaluates puts with a lease.
type Attacher interface {
	// Attachable reports whether a put may attach key to the lease.
	Attachable(lease int64, key []byte) bool
}

// Bounds is the range of revisions that a transaction may read. It is used only if NeedsBounds
// returns true.
type Bounds struct {
	// Current is the newest revision of the store.
	Current int64
	// Compact is the compaction revision: older states are gone.
	Compact int64
}

func (b Bounds) check(rev int64) error {
	switch {
	case rev == 0:
		return nil
	case rev > b.Current:
		return rpctypes.ErrGRPCFutureRev
	case rev < b.Compact:
		return rpctypes.ErrGRPCCompacted
	}
	return nil
}

// Result is an evaluated request: its effects and its response.
type Result struct {
	// Effects are in execution order. A request without effects is a read.
	Effects []mvcc.Effect

	// Exactly one response is set.
	Range  *pb.RangeResponse
	Put    *pb.PutResponse
	Delete *pb.DeleteRangeResponse
	Txn    *pb.TxnResponse

	// The field before holds the response headers of the operations that ran before the request's
	// first write. Finish gives them the revision that precedes the request's own revision. The
	// field after holds the other headers, which get the request's own revision.
	before, after []*pb.ResponseHeader
	// own lists the KeyValues in the response that this same request has written. Their revisions
	// are not known during evaluation, so Finish fills them in.
	own []*mvccpb.KeyValue
}

// pending is a placeholder for the request's own revision in the key-values that the request has
// written. Like the real revision, it is larger than every other revision that the request sees, so
// revision filters and sorting work.
const pending = math.MaxInt64

// Finish fills in the response's revisions. rev is the revision assigned to the effects or, if
// there are none, the revision that was read.
func (res *Result) Finish(rev int64) {
	before := rev
	if len(res.Effects) > 0 {
		before = rev - 1
	}
	for _, h := range res.before {
		h.Revision = before
	}
	for _, h := range res.after {
		h.Revision = rev
	}
	for _, kv := range res.own {
		kv.ModRevision = rev
		if kv.CreateRevision == pending {
			kv.CreateRevision = rev
		}
	}
}

// header returns a response header whose revision Finish fills in.
func (res *Result) header() *pb.ResponseHeader {
	h := &pb.ResponseHeader{}
	if len(res.Effects) > 0 {
		res.after = append(res.after, h)
	} else {
		res.before = append(res.before, h)
	}
	return h
}

// headerOfWhole returns a response header that gets the revision of the whole request.
func (res *Result) headerOfWhole() *pb.ResponseHeader {
	h := &pb.ResponseHeader{}
	res.after = append(res.after, h)
	return h
}

// Put evaluates a put against the newest state of r.
func Put(r Reader, req *pb.PutRequest) (*Result, error) {
	res := &Result{}
	ev := evaluation{Reader: r, res: res}
	if err := ev.checkPut(req); err != nil {
		return nil, err
	}
	resp, err := ev.put(req)
	if err != nil {
		return nil, err
	}
	res.Put = resp
	return res, nil
}

// DeleteRange evaluates a delete against the newest state of r.
func DeleteRange(ctx context.Context, r Reader, req *pb.DeleteRangeRequest) (*Result, error) {
	res := &Result{}
	ev := evaluation{ctx: ctx, Reader: r, res: res, namedLeft: bulkFrom, kept: memlimit.Read(ctx)}
	resp, err := ev.deleteRange(req)
	if err != nil {
		return nil, err
	}
	res.Delete = resp
	return res, nil
}

// NeedsBounds reports whether a transaction has a range that reads at an explicit revision.
// Evaluating such a transaction needs the current revision and the compaction revision ([Bounds]).
func NeedsBounds(req *pb.TxnRequest) bool {
	for _, ops := range [][]*pb.RequestOp{req.Success, req.Failure} {
		for _, op := range ops {
			if op.GetRequestRange().GetRevision() != 0 {
				return true
			}
			if t := op.GetRequestTxn(); t != nil && NeedsBounds(t) {
				return true
			}
		}
	}
	return false
}

// Txn evaluates a transaction against the newest state of r.
func Txn(ctx context.Context, r Reader, req *pb.TxnRequest, b Bounds) (*Result, error) {
	ev := evaluation{ctx: ctx, Reader: r, res: &Result{}, bounds: b, namedLeft: bulkFrom, kept: memlimit.Read(ctx)}
	return ev.txn(req)
}

func (ev *evaluation) txn(req *pb.TxnRequest) (*Result, error) {
	res := ev.res
	path, err := ev.choose(req)
	if err != nil {
		return nil, err
	}
	if err := path.check(ev); err != nil {
		return nil, err
	}
	resp := &pb.TxnResponse{Header: res.headerOfWhole()}
	if err := path.run(ev, resp); err != nil {
		return nil, err
	}
	res.Txn = resp
	return res, nil
}
