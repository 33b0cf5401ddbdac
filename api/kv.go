package api

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/admission/check"
	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/proto/servedby"
	"github.com/kvd-io/kvd/router"
)

// kvServer serves etcd's KV service.
type kvServer struct {
	headers
	router          Router
	health          Health
	gate            *gate
	admit           *admission.Control
	writes          *admission.Shedder
	stats           *callStats
	meters          *meters
	busy            *usage.BusySampler
	routeQueries    *atomic.Int64
	maxTxnOps       int
	maxRequestBytes int
}

// kvDesc returns a copy of pb.KV_ServiceDesc with hand-written handlers. These handlers keep the
// encoded request, and can respond with already encoded bytes. They bypass the gRPC interceptors,
// so kvServer.serve performs the interceptors' checks itself.
func kvDesc() *grpc.ServiceDesc {
	desc := pb.KV_ServiceDesc
	desc.HandlerType = (*any)(nil)
	desc.Methods = []grpc.MethodDesc{
		{MethodName: "Range", Handler: kvMethod[pb.RangeRequest](statRange)},
		{MethodName: "Put", Handler: kvMethod[pb.PutRequest](statPut)},
		{MethodName: "DeleteRange", Handler: kvMethod[pb.DeleteRangeRequest](statDelete)},
		{MethodName: "Txn", Handler: kvMethod[pb.TxnRequest](statTxn)},
		{MethodName: "Compact", Handler: compactMethod},
	}
	desc.Streams = []grpc.StreamDesc{{StreamName: "RangeStream", Handler: rangeStreamMethod, ServerStreams: true}}
	return &desc
}

// kvCall holds a request and the state of its call in one allocation.
type kvCall[T any] struct {
	req   codec.Request
	msg   T
	reply codec.Reply
	by    execution
	held  admission.Request
}

func kvMethod[T any, M interface {
	*T
	proto.Message
}](stat callStat) grpc.MethodHandler {
	return func(srv any, ctx context.Context, dec func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		s, began := srv.(*kvServer), time.Now()
		s.stats.kv[stat].started()
		c := &kvCall[T]{}
		m := M(&c.msg)
		c.req.Message = m
		err := dec(&c.req)
		if err == nil {
			err = s.validate(m, len(c.req.Raw))
		}
		if err == nil {
			err = reqctx.HideInternalError(ctx, s.serve(ctx, m, c.req.Raw, &c.reply, &c.by, &c.held))
		}
		s.record(ctx, stat, slowCall{
			began: began, took: time.Since(began), req: m, requestBytes: len(c.req.Raw), responseBytes: c.reply.Size(), err: err, by: c.by,
		})
		return &c.reply, err
	}
}

// record adds a finished call to the statistics. Only the gRPC metrics include the time for which
// the call was throttled.
func (s *kvServer) record(ctx context.Context, stat callStat, c slowCall) {
	c.method = s.stats.kv[stat]
	c.method.handled(c.err, c.took)
	c.began, c.took = c.began.Add(c.by.limited), c.took-c.by.limited
	s.meters.request(ctx, stat, c.took, c.err)
	s.stats.slow.done(ctx, c)
}

// serve admits and executes a KV request, and fills in reply. r must be a zero Request. The caller
// provides it to save an allocation.
func (s *kvServer) serve(ctx context.Context, m proto.Message, raw []byte, reply *codec.Reply, by *execution, r *admission.Request) error {
	if err := s.gate.admitKV(ctx, m); err != nil {
		return err
	}
	if isHealthProbe(m) {
		if err := s.health.AwaitReady(ctx); err != nil {
			return errCatchingUp
		}
	}
	if err := s.admit.CheckAlarms(ctx, m, len(raw)); err != nil {
		return err
	}
	s.busy.Note(ctx, m)
	ctx = s.withFloor(ctx, m)
	r.Control, r.Copies = s.admit, copiesOf(ctx)
	defer r.End()
	var res router.Response
	err := s.admit.RunKV(ctx, m, func(ctx context.Context) error { return s.do(ctx, r, m, raw, &res) })
	by.limited = r.Throttled
	if err != nil {
		return err
	}
	if r.Response != nil {
		reply.Progress, reply.Sent = hold(ctx, r.Response)
		r.Response = nil
		if call := httpCallOf(ctx); call != nil && call.id != "" {
			call.keepTurn(r) // the gateway has yet to encode the response
		}
	}
	if servedby.Requested(ctx) {
		s.reportServedBy(ctx, m, &res)
	}
	by.revision = res.Revision
	if res.Shard != nil {
		by.shard, by.member = res.Shard.Shard, res.Owner
	}
	s.fill(&reply.Header, res.Revision)
	reply.Message, reply.Body = res.Message, res.Body
	return nil
}

// withFloor makes a serializable read see every revision that this member has returned, as in etcd.
// Without quorum, the read takes what the local replicas have.
func (s *kvServer) withFloor(ctx context.Context, m proto.Message) context.Context {
	if r, ok := m.(*pb.RangeRequest); !ok || !r.Serializable || s.gate.alone() {
		return ctx
	}
	return reqctx.WithRevisionFloor(ctx, s.returned.Load())
}

// do waits until the request is admitted, and then passes it to the router. It stores the response
// in res, which it leaves empty after an error.
func (s *kvServer) do(ctx context.Context, r *admission.Request, m proto.Message, raw []byte, res *router.Response) error {
	discard := func() {
		res.Body.Free()
		*res = router.Response{}
	}
	err := r.Execute(ctx, m, len(raw), func(ctx context.Context) (int64, error) {
		discard()
		write := s.beginWrite(m)
		got, err := s.router.Do(ctx, m, raw)
		write.End(ctx, err)
		if err != nil {
			return 0, err
		}
		*res = got
		return int64((&codec.Reply{Message: res.Message, Body: res.Body}).Size()), nil
	})
	// Check afterward, so that a read without quorum fails with the router's error. In a replaced
	// cluster, "future revision" is a stale response too.
	if isLinearizableRead(m) && (err == nil || errors.Is(err, rpctypes.ErrGRPCFutureRev)) {
		err = cmp.Or(s.gate.replacement.CheckRead(ctx), err)
	}
	if err != nil {
		discard()
	}
	return err
}

// validate rejects a malformed request, and a write that is too large. size is the request's size
// in bytes.
func (s *kvServer) validate(m proto.Message, size int) (err error) {
	tooLarge := size > s.maxRequestBytes
	switch m := m.(type) {
	case *pb.RangeRequest:
		return check.Range(m)
	case *pb.PutRequest:
		err = check.Put(m)
	case *pb.DeleteRangeRequest:
		err = check.DeleteRange(m)
	case *pb.TxnRequest:
		err, tooLarge = check.Txn(m, s.maxTxnOps), tooLarge && !check.ReadOnly(m)
	}
	if err == nil && tooLarge {
		return rpctypes.ErrGRPCRequestTooLarge
	}
	return err
}

func compactMethod(srv any, ctx context.Context, dec func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	s, began, req := srv.(*kvServer), time.Now(), &pb.CompactionRequest{}
	s.stats.kv[statCompact].started()
	resp, err := s.compact(ctx, req, dec)
	err = reqctx.HideInternalError(ctx, err)
	s.record(ctx, statCompact, slowCall{began: began, took: time.Since(began), req: req, err: err})
	return resp, err
}

func (s *kvServer) compact(ctx context.Context, req *pb.CompactionRequest, dec func(any) error) (resp *pb.CompactionResponse, err error) {
	if err := dec(req); err != nil {
		return nil, err
	}
	if err := s.gate.admitKV(ctx, req); err != nil {
		return nil, err
	}
	if err := s.admit.Guard.Change(); err != nil {
		return nil, err
	}
	err = s.admit.Auth.RunConfirmed(ctx, (*auth.Caller).ChangeAsRoot, func(ctx context.Context) (err error) {
		if resp, err = s.router.Compact(ctx, req); err == nil {
			s.fill(resp.Header, resp.Header.Revision)
		}
		return err
	})
	return resp, err
}

func rangeStreamMethod(srv any, stream grpc.ServerStream) error {
	s := srv.(*kvServer)
	req := &pb.RangeRequest{}
	if err := stream.RecvMsg(req); err != nil {
		return err
	}
	if err := check.RangeStream(req); err != nil {
		return err
	}
	if req.SortTarget != pb.RangeRequest_KEY {
		// Sorting by anything but the key has to be done in memory, so serve the request like a
		// plain Range and send a single message.
		reply := &codec.Reply{Streamed: true}
		if err := s.serve(stream.Context(), req, nil, reply, &execution{}, &admission.Request{}); err != nil {
			return err
		}
		return stream.SendMsg(reply)
	}
	if err := s.gate.admitKV(stream.Context(), req); err != nil {
		return err
	}
	return s.admit.StreamKV(s.withFloor(stream.Context(), req), req, s.rangeStream, func(m *pb.RangeResponse) error {
		if m.Header != nil {
			s.fill(m.Header, m.Header.Revision)
		}
		return stream.SendMsg(&pb.RangeStreamResponse{RangeResponse: m})
	})
}

// rangeStream reads a range in chunks. Before the first chunk of a linearizable read, it checks
// that the cluster has not been replaced.
func (s *kvServer) rangeStream(ctx context.Context, req *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
	if req.Serializable {
		return s.router.RangeStream(ctx, req, send)
	}
	check := sync.OnceValue(func() error { return s.gate.replacement.CheckRead(ctx) })
	err := s.router.RangeStream(ctx, req, func(m *pb.RangeResponse) error {
		if err := check(); err != nil {
			return err
		}
		return send(m)
	})
	if errors.Is(err, rpctypes.ErrGRPCFutureRev) {
		return cmp.Or(check(), err)
	}
	return err
}

// KVRequests counts the KV requests of this member's clients, and those among them that asked for
// the owner, as clients of package direct do every second.
func (s *Server) KVRequests() (all, routeQueries int64) {
	return int64(s.Work().Requests), s.routeQueries.Load()
}

// reportServedBy tells a client which member executed its request, and which key range that member
// owns. The range is narrowed to the keys that the user may read.
func (s *kvServer) reportServedBy(ctx context.Context, req proto.Message, res *router.Response) {
	s.routeQueries.Add(1)
	m := &kvdpb.ServedBy{GatewayMemberId: s.member}
	defer func() { servedby.Respond(ctx, m) }()
	if res.Shard == nil || res.Owner == 0 {
		return
	}
	start, ok := keyspace.UserKey(res.Shard.Start)
	if !ok {
		return
	}
	end, _ := keyspace.UserKey(res.Shard.End)
	if !s.admit.Auth.Off() {
		var from, to []byte
		around := func(c *auth.Caller) error {
			from, to = c.Around(admission.FirstKey(req))
			return nil
		}
		if s.admit.Auth.Run(ctx, around, func(context.Context) error { return nil }) != nil {
			return
		}
		start, end = intersect(start, end, from, to)
	}
	m.OwnerMemberId, m.Start, m.End = res.Owner, start, end
}

// intersect returns the intersection of two key ranges. An empty end means no upper bound.
func intersect(start, end, from, to []byte) (first, behind []byte) {
	if bytes.Compare(from, start) > 0 {
		start = from
	}
	if len(to) > 0 && (len(end) == 0 || bytes.Compare(to, end) < 0) {
		end = to
	}
	return start, end
}
