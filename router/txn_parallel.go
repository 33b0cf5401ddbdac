package router

import (
	"bytes"
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/internal/link"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/version"
)

// tryParallel tries the fast path for a cross-shard transaction whose shards all have their owners
// on one member. It sends the transaction to that member, which commits it in one Raft round trip
// (see type parallelTxn in package shard). It makes one attempt. If done is false, nothing was
// written and the caller must coordinate the transaction itself.
func (x *transactions) tryParallel(ctx context.Context, f *flight, q *op) (_ Response, done bool, _ error) {
	first := x.firstOfOneOwner(q.txn)
	if first == nil {
		return Response{}, false, nil
	}
	res, err := x.shardClient.try(ctx, f, q, first, 0)
	if err == nil {
		return Response{Message: res.Msg, Body: res.Body, Revision: res.Revision}, true, nil
	}
	if v := judge(err); v == stale || v == later || errors.Is(err, link.ErrTooLarge) || errors.Is(err, peer.ErrFrameTooLarge) {
		x.shardClient.learnFrom(err)
		return Response{}, false, nil
	}
	return Response{}, true, err
}

// firstOfOneOwner returns the transaction's first shard if the transaction is likely to qualify for
// a parallel commit, which needs one member to own all its shards. Otherwise it returns nil. The
// check only saves a useless attempt, because the owner checks the conditions again.
func (x *transactions) firstOfOneOwner(req *pb.TxnRequest) (first *kvdpb.Descriptor) {
	if x.shardClient.level() < version.Level6 || eval.NeedsBounds(req) {
		return nil
	}
	var member uint64
	for _, t := range eval.Spans(req) {
		d := x.shardClient.routes.lookup(t.Span.Start)
		if d == nil || t.Span.Empty() || bytes.Compare(t.Span.End, d.End) > 0 || t.Write && !t.Span.IsKey() {
			return nil
		}
		own, _, _ := x.shardClient.owner(d.Shard)
		if own.member == 0 || member != 0 && own.member != member {
			return nil
		}
		member = own.member
		if first == nil || bytes.Compare(d.Start, first.Start) < 0 {
			first = d
		}
	}
	return first
}
