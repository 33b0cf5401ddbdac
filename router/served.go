package router

import (
	"bytes"
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/router/wire"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/eval"
)

const (
	// maxReply is the size limit for a range response that is sent as a single frame on the request
	// channel between members. A larger response would delay the frames behind it, so it is
	// streamed over gRPC instead.
	maxReply = 1 << 20
	// maxTxnReply is the size limit for the response to a forwarded transaction or range delete. It
	// is large enough for one value of the default maximum size.
	maxTxnReply = 2 << 20
	// inlineReply is the size of the largest response that is encoded on the goroutine that
	// finished the request. Larger responses are encoded on a new goroutine.
	inlineReply = 64 << 10
)

// peerServer executes the requests that other members forward to this member.
type peerServer struct {
	cfg   *Config
	tasks *tasks
	txns  *transactions
}

// served is a forwarded request that this member is executing.
type served struct {
	server *peerServer
	l      *link.Link
	id     uint64
	kind   link.OpKind
	ctx    link.Context
	req    shard.Request
	// limit caps the size of the response. The request's context refers to it through the pointer
	// s.ctx.Limit. It is stored in this struct to save an allocation.
	limit memlimit.Limit
	// admitted tracks the request in admission control, and replica is the replica that executes
	// the request. Both are set only for a tenant's request. Admission control may interrupt such a
	// request, make it wait, and then run it on the replica again.
	admitted memlimit.Admitted
	replica  executor
}

// request handles an incoming request frame. It runs on the connection's reader goroutine.
func (p *peerServer) request(l *link.Link, frame []byte) error {
	f, err := link.DecodeRequestFrame(frame)
	if err != nil {
		return err
	}
	s := &served{server: p, l: l, id: f.ID, kind: f.Op}
	s.req.Confirm, s.req.ReadRev, s.req.SequencerReading, s.req.Auth = f.Confirm, f.ReadRev, f.Reading, f.Auth
	s.req.Writer, s.req.Gets = f.Writer, f.Gets
	// Decode a copy of the body, because the decoded message aliases its input and the frame is
	// valid only during this call.
	m, err := s.decode(bytes.Clone(f.Body))
	if err != nil {
		s.respond(nil, status.Errorf(codes.Internal, "kvd: request of another member: %v", err))
		return err
	}
	s.ctx.SetTimeout(f.Timeout)
	rep, ok := s.executor(f.Shard, f.ToFollower)
	if !ok {
		s.respond(nil, link.ErrNoReplica)
		return nil
	}
	session, err := l.Begin(f.ID, &s.ctx)
	if err != nil {
		s.respond(nil, err)
		return nil
	}
	if s.req.Part != nil {
		s.req.Session = session
	}
	s.req.Ctx = &s.ctx
	if len(f.Parent) > 0 {
		s.req.Ctx = reqctx.WithParentSpan(&s.ctx, f.Parent)
	}
	s.req.Done = s.done
	s.admit(rep, m, len(f.Body))
	if f.Vote != 0 {
		if s.req.ConfirmedIn = p.cfg.Votes.Voted(l.Member(), f.Vote); s.req.ConfirmedIn == 0 {
			p.cfg.Votes.CollectVotes(func(epoch uint64) {
				s.req.ConfirmedIn = epoch
				p.txns.execute(rep, &s.req)
			})
			return nil
		}
	}
	p.txns.execute(rep, &s.req)
	return nil
}

// executor returns the replica, batcher or coordinator that the request is meant for.
func (s *served) executor(shard uint64, toFollower bool) (_ executor, ok bool) {
	x := s.server.txns
	if toFollower {
		return x.shardClient.followerExecutor(shard, &s.req)
	}
	if s.kind == link.OpCrossTxn || s.req.Part.GetSubmit() != nil {
		return x, true
	}
	return s.server.cfg.Replicas.Replica(shard)
}

// decode stores the request message in s.req, and returns it.
func (s *served) decode(body []byte) (proto.Message, error) {
	switch s.kind {
	case link.OpRange:
		s.req.Range = &pb.RangeRequest{}
		err := wire.Unmarshal(body, s.req.Range)
		if s.req.Range.SortTarget == pb.RangeRequest_KEY && !eval.HasRevisionFilters(s.req.Range) {
			// The request has no sort target or revision filter, so every key that is read is also
			// returned. The read can therefore stop as soon as the response is too large.
			s.limit.Bytes, s.limit.Err = maxReply, link.ErrTooLarge
			s.ctx.Limit = &s.limit
		}
		return s.req.Range, err
	case link.OpPut:
		s.req.Put = &pb.PutRequest{}
		return s.req.Put, wire.Unmarshal(body, s.req.Put)
	case link.OpDelete:
		s.req.Delete = &pb.DeleteRangeRequest{}
		err := wire.Unmarshal(body, s.req.Delete)
		if len(s.req.Delete.RangeEnd) > 0 {
			s.limitResponse()
		}
		return s.req.Delete, err
	case link.OpPart:
		s.req.Part = &kvdpb.PartRequest{}
		return s.req.Part, proto.Unmarshal(body, s.req.Part)
	}
	s.req.Txn = &pb.TxnRequest{}
	s.limitResponse()
	return s.req.Txn, wire.Unmarshal(body, s.req.Txn)
}

// limitResponse makes a forwarded transaction or range delete fail with link.ErrTooLarge, before it
// has any effect, if its response is large. The gateway then evaluates the request itself, within
// its own memory budget for responses.
func (s *served) limitResponse() {
	s.limit.Bytes, s.limit.Err = maxTxnReply, link.ErrTooLarge
	s.ctx.Limit = &s.limit
}

// done is the callback through which the replica delivers its result.
func (s *served) done(rep *shard.Reply, err error) {
	if s.runsAgain(err) {
		return
	}
	s.l.End(s.id, &s.ctx, func() { s.respond(rep, err) })
}

func (s *served) respond(rep *shard.Reply, err error) {
	if err != nil {
		s.l.Reply(func(b []byte) []byte { return link.AppendReplyError(b, s.id, err, clientError) })
		return
	}
	size, ok := wire.SizeBody(link.Response(rep))
	if !ok {
		size = proto.Size(link.Response(rep))
	}
	switch {
	case size > maxReply && s.kind == link.OpRange:
		s.respond(nil, link.ErrTooLarge)
		return
	case size > peer.MaxFrame-1<<10:
		s.respond(nil, status.Errorf(codes.ResourceExhausted,
			"kvd: the request was executed at revision %d, but its response of %d bytes is too large", rep.Revision, size))
		return
	}
	encode := func(b []byte) []byte { return link.AppendReplyBody(link.AppendReplyHead(b, s.id, rep), rep) }
	if size <= inlineReply {
		s.l.Reply(encode)
		return
	}
	s.l.ReplyInBackground(encode)
}

// admit registers a tenant's forwarded request with admission control, which may later make the
// request wait. size is the request's size in bytes.
func (s *served) admit(replica executor, m proto.Message, size int) {
	if s.server.cfg.Bulk == nil || s.kind == link.OpDelete || s.kind == link.OpPart {
		return
	}
	s.replica, s.admitted = replica, s.server.cfg.Bulk(m, size)
	s.limit.Next, s.ctx.Limit = s.admitted, &s.limit
}

// runsAgain tells admission control that an attempt of the request has ended with err. If admission
// control interrupted the attempt, runsAgain returns true. It then waits in the background until
// the request is admitted, and runs the request again.
func (s *served) runsAgain(err error) bool {
	if s.admitted == nil || !s.admitted.Done(err) {
		return false
	}
	s.limit.Reset()
	s.server.tasks.run(func(closed context.Context) {
		ctx, cancel := context.WithCancel(closed)
		defer cancel()
		defer context.AfterFunc(&s.ctx, cancel)()
		if s.admitted.Await(ctx) != nil {
			s.done(nil, rpctypes.ErrGRPCRequestTooManyRequests)
			return
		}
		s.replica.Do(&s.req)
	})
	return true
}
