package router

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/admission/memlimit"
	"github.com/kvd-io/kvd/internal/request/tracing"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/wire"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/version"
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
	// lateReplyTimeout is how long a reply waits for a connection to the gateway.
	lateReplyTimeout = 5 * time.Second
)

// served is a forwarded request that this member is executing.
type served struct {
	l    *link
	id   uint64
	kind opKind
	ctx  remoteContext
	req  shard.Request
	// limit caps the size of the response. The request's context refers to it through the pointer
	// s.ctx.room. It is stored in this struct to save an allocation.
	limit memlimit.Limit
	// admitted tracks the request in admission control, and replica is the replica that executes
	// the request. Both are set only for a tenant's request. Admission control may interrupt such a
	// request, make it wait, and then run it on the replica again.
	admitted memlimit.Admitted
	replica  Replica
}

// request handles an incoming request frame. It runs on the connection's reader goroutine.
func (l *link) request(frame []byte) error {
	f, err := decodeRequestFrame(frame)
	if err != nil {
		return err
	}
	s := &served{l: l, id: f.id, kind: f.op}
	s.req.Confirm, s.req.ReadRev, s.req.ReadStamp, s.req.Auth = f.confirm, f.readRev, f.stamp, f.auth
	s.req.Writer = f.writer
	// Decode a copy of the body, because the decoded message aliases its input and the frame is
	// valid only during this call.
	m, err := s.decode(bytes.Clone(f.body))
	if err != nil {
		s.answer(nil, status.Errorf(codes.Internal, "kvd: request of another member: %v", err))
		return err
	}
	if f.timeout > 0 {
		s.ctx.deadline = time.Now().Add(f.timeout)
	}
	rep, ok := l.cfg.Replicas.Replica(f.shard)
	if !ok {
		s.answer(nil, errNoReplica)
		return nil
	}
	l.mu.Lock()
	full, refused := len(l.mu.served) >= maxServed, l.mu.refuses
	if !full && !refused {
		l.mu.served[f.id] = s
	}
	if s.req.Part != nil {
		s.req.Session = l.mu.session
	}
	l.mu.Unlock()
	if refused {
		s.answer(nil, errNoReplica)
		return nil
	}
	if full {
		s.answer(nil, rpctypes.ErrGRPCRequestTooManyRequests)
		return nil
	}
	s.req.Ctx = &s.ctx
	if len(f.parent) > 0 {
		s.req.Ctx = tracing.WithParent(&s.ctx, f.parent)
	}
	s.req.Done = s.done
	s.admit(rep, m, len(f.body))
	rep.Do(&s.req)
	return nil
}

// decode stores the request message in s.req, and returns it.
func (s *served) decode(body []byte) (proto.Message, error) {
	switch s.kind {
	case opRange:
		s.req.Range = &pb.RangeRequest{}
		err := wire.Unmarshal(body, s.req.Range)
		if s.req.Range.SortTarget == pb.RangeRequest_KEY && !eval.HasRevisionFilters(s.req.Range) {
			// The request has no sort target or revision filter, so every key that is read is also
			// returned. The read can therefore stop as soon as the response is too large.
			s.limit.Bytes, s.limit.Err = maxReply, errTooLarge
			s.ctx.room = &s.limit
		}
		return s.req.Range, err
	case opPut:
		s.req.Put = &pb.PutRequest{}
		return s.req.Put, wire.Unmarshal(body, s.req.Put)
	case opDelete:
		s.req.Delete = &pb.DeleteRangeRequest{}
		err := wire.Unmarshal(body, s.req.Delete)
		if len(s.req.Delete.RangeEnd) > 0 {
			s.limitResponse()
		}
		return s.req.Delete, err
	case opPart:
		s.req.Part = &kvdpb.PartRequest{}
		return s.req.Part, proto.Unmarshal(body, s.req.Part)
	}
	s.req.Txn = &pb.TxnRequest{}
	s.limitResponse()
	return s.req.Txn, wire.Unmarshal(body, s.req.Txn)
}

// limitResponse makes a forwarded transaction or range delete fail with errTooLarge, before it has
// any effect, if its response is large. The gateway then evaluates the request itself, within its
// own memory budget for responses.
func (s *served) limitResponse() {
	s.limit.Bytes, s.limit.Err = maxTxnReply, errTooLarge
	if level := s.l.cfg.Level; level != nil && level() < version.Level5 {
		// The gateway may run an earlier release, which would return errTooLarge to the client
		// instead of evaluating the request itself. So raise the limit to the largest frame that
		// can be sent.
		s.limit.Bytes = peer.MaxFrame
	}
	s.ctx.room = &s.limit
}

// done is the callback through which the replica delivers its result.
func (s *served) done(rep *shard.Reply, err error) {
	if s.runsAgain(err) {
		return
	}
	s.l.unsent.Add(1)
	defer s.l.unsent.Add(-1)
	s.l.mu.Lock()
	delete(s.l.mu.served, s.id)
	s.l.mu.Unlock()
	s.ctx.cancel()
	s.answer(rep, err)
}

func (s *served) answer(rep *shard.Reply, err error) {
	if err != nil {
		s.send(func(b []byte) []byte { return appendReplyError(b, s.id, err) })
		return
	}
	size, ok := wire.SizeBody(response(rep))
	if !ok {
		size = proto.Size(response(rep))
	}
	switch {
	case size > maxReply && s.kind == opRange:
		s.answer(nil, errTooLarge)
		return
	case size > peer.MaxFrame-1<<10:
		s.answer(nil, status.Errorf(codes.ResourceExhausted,
			"kvd: the request was executed at revision %d, but its response of %d bytes is too large", rep.Revision, size))
		return
	}
	encode := func(b []byte) []byte { return appendReplyBody(appendReplyHead(b, s.id, rep), rep) }
	if size <= inlineReply {
		s.send(encode)
		return
	}
	s.l.unsent.Add(1)
	s.l.tasks.run(func(context.Context) {
		defer s.l.unsent.Add(-1)
		s.send(encode)
	})
}

func (s *served) send(encode func(b []byte) []byte) {
	b := frames.Get().(*[]byte)
	*b = encode((*b)[:0])
	s.l.sendReply(*b)
	putFrame(b)
}

// sendReply sends a reply to the gateway. Each direction has its own connection, so the gateway may
// not be reachable yet, and the reply then waits for the connection. A reply that cannot be sent is
// dropped, and the request times out on the gateway.
func (l *link) sendReply(frame []byte) {
	if l.trySend(frame) {
		return
	}
	select {
	case l.replies <- struct{}{}:
	default:
		l.dropped.Store(true)
		return
	}
	frame = bytes.Clone(frame)
	l.unsent.Add(1)
	l.tasks.run(func(ctx context.Context) {
		defer l.unsent.Add(-1)
		defer func() { <-l.replies }()
		ctx, cancel := context.WithTimeout(ctx, lateReplyTimeout)
		defer cancel()
		for l.cfg.Mesh.WaitConnected(ctx, l.member, peer.ChannelRequest) == nil {
			if l.trySend(frame) {
				return
			}
			pause := time.NewTimer(10 * time.Millisecond)
			select {
			case <-pause.C:
			case <-ctx.Done():
			}
			pause.Stop()
		}
		l.dropped.Store(true)
	})
}

// trySend makes one attempt to send a reply. It returns false if the caller should retry. It
// returns true if the reply was sent, or was dropped because of a permanent failure.
func (l *link) trySend(frame []byte) (over bool) {
	switch err := l.cfg.Mesh.Send(l.member, peer.ChannelRequest, frame); {
	case err == nil:
		return true
	case errors.Is(err, peer.ErrNotConnected), errors.Is(err, peer.ErrBacklog):
		return false
	}
	l.dropped.Store(true)
	return true
}

// canceled handles an incoming cancel frame.
func (l *link) canceled(frame []byte) error {
	id, err := decodeCancelFrame(frame)
	if err != nil {
		return err
	}
	l.mu.Lock()
	s := l.mu.served[id]
	l.mu.Unlock()
	if s != nil {
		s.ctx.cancel()
	}
	return nil
}

// remoteContext is the context of a request that another member has forwarded. Most requests finish
// without calling Done, so the channel and the timer are created lazily.
type remoteContext struct {
	deadline time.Time
	// room, if not nil, limits the size of the response.
	room *memlimit.Limit

	mu    sync.Mutex
	done  chan struct{}
	timer *time.Timer
	err   error
}

func (c *remoteContext) Deadline() (time.Time, bool) { return c.deadline, !c.deadline.IsZero() }

func (c *remoteContext) Value(key any) any {
	if key == (memlimit.Key{}) && c.room != nil {
		return c.room
	}
	return nil
}

func (c *remoteContext) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.done == nil {
		c.done = make(chan struct{})
		if c.err != nil {
			close(c.done)
		} else if !c.deadline.IsZero() {
			c.timer = time.AfterFunc(time.Until(c.deadline), func() { c.end(context.DeadlineExceeded) })
		}
	}
	return c.done
}

func (c *remoteContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil && !c.deadline.IsZero() && !time.Now().Before(c.deadline) {
		c.endLocked(context.DeadlineExceeded)
	}
	return c.err
}

func (c *remoteContext) cancel() { c.end(context.Canceled) }

func (c *remoteContext) end(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endLocked(err)
}

func (c *remoteContext) endLocked(err error) {
	if c.err != nil {
		return
	}
	c.err = err
	if c.done != nil {
		close(c.done)
	}
	if c.timer != nil {
		c.timer.Stop()
	}
}
