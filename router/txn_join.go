package router

import (
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/store/coordinator"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/eval"
)

// execute passes a request to its executor. However, a single-shard write joins a commit group if
// it competes for a key with this member's cross-shard transactions.
func (x *transactions) execute(to executor, req *shard.Request) {
	if to != executor(x) {
		if txn := x.competing(req); txn != nil && x.soleOwner(eval.Spans(txn)) == x.shardClient.cfg.Member {
			x.join(to, req, txn)
			return
		}
	}
	to.Do(req)
}

// competing returns req as a transaction if it competes with the coordinator for a key, or nil.
func (x *transactions) competing(req *shard.Request) *pb.TxnRequest {
	switch c := x.coordinator; {
	case req.Put != nil && c.WritesKey(req.Put.Key):
		return &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: req.Put}}}}
	case req.Delete != nil && len(req.Delete.RangeEnd) == 0 && c.WritesKey(req.Delete.Key):
		return &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: req.Delete}}}}
	case req.Txn != nil && c.WritesKeyOf(req.Txn):
		return req.Txn
	}
	return nil
}

// join commits txn, which is equivalent to req, in a group. If no group can take it, it has not
// been written, and the replica executes req as usual.
func (x *transactions) join(rep executor, req *shard.Request, txn *pb.TxnRequest) {
	done := func(resp *pb.TxnResponse, revision int64, err error) {
		switch {
		case err == nil:
			req.Done(replyFromTxn(req, resp, revision), nil)
		case errors.Is(err, coordinator.ErrLarge) || errors.Is(err, coordinator.ErrRetry):
			go rep.Do(req)
		case errors.Is(err, coordinator.ErrUnknown):
			req.Done(nil, &shard.AmbiguousError{Cause: err})
		default:
			req.Done(nil, err)
		}
	}
	x.coordinator.Join(coordinator.Request{Ctx: req.Ctx, Auth: req.Auth, Writer: req.Writer, Done: done}, txn)
}

// replyFromTxn converts the response to a transaction that competing has returned for req.
func replyFromTxn(req *shard.Request, resp *pb.TxnResponse, revision int64) *shard.Reply {
	if req.Txn != nil {
		return &shard.Reply{Txn: resp, Revision: revision}
	}
	only := resp.Responses[0]
	return &shard.Reply{Put: only.GetResponsePut(), Delete: only.GetResponseDeleteRange(), Revision: revision}
}
