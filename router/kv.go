package router

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
)

// Response is the result of a KV request. It holds either a message whose header contains only the
// revision, or an encoded message without a header.
type Response struct {
	// Message is the decoded response. It is nil if Body holds the encoded response instead.
	Message proto.Message
	// Body is the encoded response. The caller must free it.
	Body mem.BufferSlice
	// Revision is the revision for the response header.
	Revision int64
	// Shard is the shard that served the request, and Owner the ID of the member that owns it. Both
	// are zero unless exactly one shard served the request.
	Shard *kvdpb.Descriptor
	Owner uint64
}

// Do executes a Range, Put, DeleteRange or Txn. The request must have passed package
// admission/check, and must not be modified until Do returns. raw is the request as the client
// encoded it, or nil. Do returns etcd's client errors.
func (r *Router) Do(ctx context.Context, req proto.Message, raw []byte) (Response, error) {
	var res Response
	var err error
	switch m := req.(type) {
	case *pb.RangeRequest:
		res, err = r.reads.doRange(ctx, m, raw)
	case *pb.PutRequest:
		res, err = r.doPut(ctx, m, raw)
	case *pb.DeleteRangeRequest:
		res, err = r.doDelete(ctx, m, raw)
	case *pb.TxnRequest:
		res, err = r.doTxn(ctx, m, raw)
	default:
		err = errors.New("no KV request")
	}
	return res, clientError(err)
}

// Range reads keys at a single revision, from any number of shards.
func (r *Router) Range(ctx context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	return typed(ctx, r, req, &pb.RangeResponse{})
}

// Put writes one key.
func (r *Router) Put(ctx context.Context, req *pb.PutRequest) (*pb.PutResponse, error) {
	return typed(ctx, r, req, &pb.PutResponse{})
}

// DeleteRange deletes keys in a single revision, from any number of shards.
func (r *Router) DeleteRange(ctx context.Context, req *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	return typed(ctx, r, req, &pb.DeleteRangeResponse{})
}

// Txn executes a transaction, which may span any number of shards.
func (r *Router) Txn(ctx context.Context, req *pb.TxnRequest) (*pb.TxnResponse, error) {
	return typed(ctx, r, req, &pb.TxnResponse{})
}

func typed[M proto.Message](ctx context.Context, r *Router, req proto.Message, into M) (M, error) {
	var none M
	res, err := r.Do(ctx, req, nil)
	if err != nil {
		return none, err
	}
	return decoded(res, into)
}

// decoded returns the message of a response. It decodes an encoded response into the given message.
func decoded[M proto.Message](res Response, into M) (none M, _ error) {
	if m, ok := res.Message.(M); ok {
		return m, nil
	}
	raw := result{Result: link.Result{Body: res.Body, Revision: res.Revision}}
	if err := raw.decode(into); err != nil {
		return none, clientError(err)
	}
	return into, nil
}

func (r *Router) doPut(ctx context.Context, req *pb.PutRequest, raw []byte) (Response, error) {
	f := r.shardClient.takeFlight()
	q := op{kind: link.OpPut, put: req, raw: raw, write: true}
	q.span, f.buf = pointSpan(f.buf, req.Key)
	res, err := r.shardClient.requestOwnerIn(ctx, f, &q)
	r.shardClient.putFlight(f)
	return res.response(), err
}

func (r *Router) doDelete(ctx context.Context, req *pb.DeleteRangeRequest, raw []byte) (Response, error) {
	f := r.shardClient.takeFlight()
	defer r.shardClient.putFlight(f)
	q := op{kind: link.OpDelete, del: req, raw: raw, write: true}
	if len(req.RangeEnd) == 0 {
		q.span, f.buf = pointSpan(f.buf, req.Key)
	} else {
		q.span = keyspace.UserSpan(req.Key, req.RangeEnd)
	}
	res, err := r.shardClient.requestOwnerIn(ctx, f, &q)
	if errors.Is(err, errSplit) || errors.Is(err, link.ErrTooLarge) {
		return r.txns.deleteAcross(ctx, f, req, errors.Is(err, link.ErrTooLarge))
	}
	return res.response(), err
}

// emptyTxnResponse builds the response to a transaction that is empty or contains only empty nested
// transactions. As in etcd, nested headers have revision zero.
func emptyTxnResponse(req *pb.TxnRequest, rev int64) *pb.TxnResponse {
	m := &pb.TxnResponse{Header: &pb.ResponseHeader{Revision: rev}, Succeeded: true}
	for _, op := range req.Success {
		nested := &pb.ResponseOp_ResponseTxn{ResponseTxn: emptyTxnResponse(op.GetRequestTxn(), 0)}
		m.Responses = append(m.Responses, &pb.ResponseOp{Response: nested})
	}
	return m
}

func (r *Router) doTxn(ctx context.Context, req *pb.TxnRequest, raw []byte) (Response, error) {
	var h txnSpan
	h.txn(req)
	if !h.any {
		// The transaction touches no keys. It has no compares, so it succeeds.
		g, err := r.shardClient.current(ctx)
		if err != nil {
			return Response{}, err
		}
		return Response{Message: emptyTxnResponse(req, g.First), Revision: g.First}, nil
	}
	f := r.shardClient.takeFlight()
	defer r.shardClient.putFlight(f)
	q := op{kind: link.OpTxn, txn: req, raw: raw, write: h.writes}
	q.span, f.buf = h.span(f.buf)
	res, err := r.shardClient.requestOwnerIn(ctx, f, &q)
	if errors.Is(err, errSplit) && q.write {
		return r.txns.write(ctx, f, &q)
	}
	if errors.Is(err, errSplit) || errors.Is(err, link.ErrTooLarge) {
		return r.txns.doAcross(ctx, req)
	}
	return res.response(), err
}
