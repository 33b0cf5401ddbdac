package router

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/coordinator"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// This file connects this member's coordinator of parallel commits to its clients and the owners.

// Do passes a transaction or a Submit step to this member's coordinator. It implements executor.
func (x *transactions) Do(req *shard.Request) {
	r := coordinatorRequest(req, func(txn *pb.TxnResponse, revision int64, err error) {
		switch {
		case err == nil && txn == nil:
			req.Done(&shard.Reply{Part: &kvdpb.PartReply{Revision: revision}, Revision: revision}, nil)
		case err == nil:
			req.Done(&shard.Reply{Txn: txn, Revision: revision}, nil)
		case errors.Is(err, coordinator.ErrLarge):
			go x.doLarge(req)
		case errors.Is(err, coordinator.ErrRetry):
			// The sender routes the request again after this error.
			req.Done(nil, shard.ErrSpanMoving)
		case errors.Is(err, coordinator.ErrUnknown):
			req.Done(nil, &shard.AmbiguousError{Cause: err})
		default:
			req.Done(nil, err)
		}
	})
	if req.Txn != nil {
		x.coordinator.Submit(r, req.Txn)
		return
	}
	var parts []coordinator.Evaluated
	for _, p := range req.Part.GetSubmit().GetParts() {
		effects, subs := shardstate.EffectsOf(p.GetEffects())
		span := keyspace.Span{Start: p.GetSpan().GetStart(), End: p.GetSpan().GetEnd()}
		parts = append(parts, coordinator.Evaluated{Span: span, Effects: effects, Subs: subs})
	}
	x.coordinator.SubmitEvaluated(r, req.Part.GetTxn(), parts)
}

func coordinatorRequest(req *shard.Request, done func(*pb.TxnResponse, int64, error)) coordinator.Request {
	return coordinator.Request{Ctx: req.Ctx, Auth: req.Auth, Writer: req.Writer, ConfirmedIn: req.ConfirmedIn, Done: done}
}

// forwardedAuth is the context key for the auth version of a request that another member has
// authorized.
type forwardedAuth struct{}

// doLarge latches and evaluates a transaction alone. That takes several steps per shard, which are
// cheapest here, because the coordinator's member usually owns the shards.
func (x *transactions) doLarge(req *shard.Request) {
	res, err := x.doAcross(context.WithValue(writers.As(req.Ctx, req.Writer), forwardedAuth{}, req.Auth), req.Txn)
	if judge(err) == unknown {
		// Between members, only this type says that the outcome is unknown.
		err = &shard.AmbiguousError{Cause: err}
	} else if errors.Is(err, errTimeout) {
		// The error must not be mistaken for a refusal that it wraps.
		err = timeoutError(err)
	}
	if err != nil {
		req.Done(nil, err)
		return
	}
	req.Done(&shard.Reply{Txn: res.Message.(*pb.TxnResponse), Revision: res.Revision}, nil)
}

// owners implements coordinator.Cluster.
type owners struct{ *shardClient }

func (o owners) Lookup(key []byte) *kvdpb.Descriptor { return o.routes.lookup(key) }

func (o owners) Owner(shard uint64) uint64 {
	own, _, _ := o.owner(shard)
	return own.member
}

func (o owners) MayUseRemote() bool { return o.cfg.SequencerMember() == o.cfg.Member }

func (o owners) Delivery(err error) coordinator.Delivery {
	switch {
	case judge(err) == unknown || errors.Is(err, errTimeout) || errors.Is(err, context.Canceled) ||
		errors.Is(err, context.DeadlineExceeded) || errors.Is(err, peer.ErrClosed):
		return coordinator.Unknown
	case errors.Is(err, peer.ErrNotConnected) || errors.Is(err, peer.ErrBacklog):
		return coordinator.NotSent
	case hadNoEffect(err) || isTooLarge(err):
		return coordinator.Refused
	case errors.As(err, new(*shard.CorruptError)) || status.Code(err) != codes.Unknown:
		return coordinator.Failed
	}
	return coordinator.Unknown
}

func (o owners) Call(ctx context.Context, key []byte, m *kvdpb.PartRequest) (*kvdpb.PartReply, error) {
	res, err := o.requestOwner(ctx, &op{kind: link.OpPart, part: m, span: keyspace.Key(key)})
	if err != nil {
		return nil, err
	}
	reply, err := res.partReply()
	if err == nil {
		// Send goes only to the known owner, which a lagging local replica must not override.
		o.routes.learnOwner(res.desc.Shard, res.owner, reply.Epoch)
	}
	return reply, err
}

func (o owners) Send(ctx context.Context, member, shardID uint64, m *kvdpb.PartRequest, done func(*kvdpb.PartReply, error)) {
	if member != o.cfg.Member {
		o.sendRemote(ctx, member, shardID, m, done)
		return
	}
	rep, ok := o.cfg.Replicas.Replica(shardID)
	if !ok {
		done(nil, link.ErrNoReplica)
		return
	}
	rep.Do(&shard.Request{Ctx: ctx, Part: m, Auth: ownership.AuthExempt, Done: func(reply *shard.Reply, err error) {
		if err != nil {
			done(nil, err)
		} else {
			done(reply.Part, nil)
		}
	}})
}

func (o owners) sendRemote(ctx context.Context, member, shardID uint64, m *kvdpb.PartRequest, done func(*kvdpb.PartReply, error)) {
	frame := link.RequestFrame{Op: link.OpPart, Shard: shardID, Body: (&op{kind: link.OpPart, part: m}).body()}
	if deadline, ok := ctx.Deadline(); ok {
		frame.Timeout = max(time.Until(deadline), 0) + ownerGrace
	}
	var unwatch atomic.Pointer[func() bool]
	call := &link.Call{}
	call.DependOn(true, shardID)
	call.Notify = func() {
		if stop := unwatch.Load(); stop != nil {
			(*stop)()
		}
		if call.Err != nil {
			o.learnFrom(call.Err)
			done(nil, ownerContextError(call.Err))
			return
		}
		done((&result{Result: call.Res}).partReply())
	}
	l := o.links.To(member)
	id, err := l.Send(call, len(frame.Body), func(b []byte, id uint64) []byte {
		frame.ID = id
		return link.AppendRequestFrame(b, &frame)
	})
	if err != nil {
		done(nil, err)
		return
	}
	stop := context.AfterFunc(ctx, func() {
		if l.Cancel(id) {
			done(nil, ctx.Err())
		}
	})
	unwatch.Store(&stop)
}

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
	x.coordinator.Join(coordinatorRequest(req, done), txn)
}

// replyFromTxn converts the response to a transaction that competing has returned for req.
func replyFromTxn(req *shard.Request, resp *pb.TxnResponse, revision int64) *shard.Reply {
	if req.Txn != nil {
		return &shard.Reply{Txn: resp, Revision: revision}
	}
	only := resp.Responses[0]
	return &shard.Reply{Put: only.GetResponsePut(), Delete: only.GetResponseDeleteRange(), Revision: revision}
}
