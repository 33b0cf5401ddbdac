package api

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/watch"
)

// watchServer serves etcd's Watch service, using this member's watch.Hub.
type watchServer struct {
	pb.UnsafeWatchServer
	headers
	watcher   Watcher
	router    Router
	meters    *watchMeters
	admission *admission.Control
	streams   *guardedStreams
	// stopping is canceled when the server begins to shut down. That ends the watch streams, so
	// that clients resume them on other members while this member is still running. It may be nil.
	stopping context.Context
	// admit, if not nil, returns an error if no watch may be created now. See Tenancy.AdmitWatch.
	admit func() error
}

// Watch implements pb.WatchServer. It sends responses in this goroutine and receives requests in
// another one, because a blocked Recv cannot be interrupted until the handler has returned.
func (s *watchServer) Watch(stream grpc.BidiStreamingServer[pb.WatchRequest, pb.WatchResponse]) error {
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	if s.stopping != nil {
		defer context.AfterFunc(s.stopping, func() { cancel(rpctypes.ErrGRPCStopped) })()
	}
	upTo, err := s.standbyRevision(ctx)
	if err != nil {
		return err
	}
	ws := s.watcher.NewStream()
	defer ws.Close()
	guarded := &guardedStream{stream: ws, ctx: ctx, end: cancel, client: usage.Remote(ctx), pastOnly: upTo > 0}
	ws.Label(guarded.client, "")
	s.streams.add(guarded)
	defer s.streams.remove(guarded)
	go func() {
		// A client that has closed its side of the stream still receives events.
		if err := s.receive(ctx, stream, guarded); !errors.Is(err, io.EOF) {
			cancel(err)
		}
	}()
	out := sender{stream: stream, headers: s.headers, meters: s.meters, upTo: upTo}
	err = ws.Run(ctx, out.send)
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	switch {
	case err == nil:
		// The watch hub was closed, so report that the server has stopped.
		return rpctypes.ErrGRPCStopped
	case errors.Is(err, context.Canceled), status.Code(err) == codes.Canceled:
		return rpctypes.ErrGRPCWatchCanceled
	}
	return err
}

// standbyRevision returns the revision at which a standby cuts off a stream that needs only the
// past, because some shards may be ahead of the others. It returns 0 for all other streams.
func (s *watchServer) standbyRevision(ctx context.Context) (int64, error) {
	if !reqctx.PastOnlyRequested(ctx) || !s.admission.Auth.Rules().ReadableStandby() {
		return 0, nil
	}
	_, now, err := s.router.Oldest(auth.Exempt(ctx)) // each watch is authorized later
	if err != nil {
		return 0, err
	}
	return now.First, nil
}

// sender sends the responses of one stream. It is used by one goroutine.
type sender struct {
	headers
	stream grpc.ServerStream
	msg    codec.Watch
	meters *watchMeters
	// upTo, if not 0, is the last revision to send.
	upTo int64
}

func (s *sender) send(r *watch.Response) error {
	if s.upTo > 0 {
		r = r.UpTo(s.upTo)
	}
	began := time.Now()
	s.note(r.Revision)
	h := watch.Header{ClusterID: s.cluster.ClusterID(), MemberID: s.member, RaftTerm: s.cluster.Term()}
	// s.msg can be reused for every response, because gRPC has encoded it by the time SendMsg
	// returns.
	s.msg.Envelope = r.AppendEnvelope(s.msg.Envelope[:0], h)
	s.msg.Events = s.msg.Events[:0]
	for _, b := range r.Batches {
		s.msg.Events = append(s.msg.Events, b.Encoded())
	}
	err := s.stream.SendMsg(&s.msg)
	clear(s.msg.Events) // an idle stream must not keep its last events in memory
	if err != nil {
		return err
	}
	s.meters.sent(r, time.Since(began))
	return nil
}

// receive passes on the client's requests, and returns why the stream ended. It reads ahead while
// earlier requests wait for the sequencer, so that the later ones share the next round trip.
func (s *watchServer) receive(ctx context.Context, stream grpc.BidiStreamingServer[pb.WatchRequest, pb.WatchResponse], guarded *guardedStream) error {
	queue := newWatchQueue(func(batch []*pb.WatchRequest) {
		if err := guarded.stream.Batch(func() error { return s.handle(ctx, guarded, batch) }); err != nil {
			guarded.end(err)
		}
	})
	for {
		req, err := stream.Recv()
		if err != nil {
			return cmp.Or(queue.drain(ctx), err)
		}
		if err := queue.add(ctx, req); err != nil {
			return err
		}
	}
}

// handle executes requests in order. An error ends the stream.
func (s *watchServer) handle(ctx context.Context, guarded *guardedStream, batch []*pb.WatchRequest) error {
	for _, req := range batch {
		err := ctx.Err()
		switch {
		case err != nil:
		case req.GetCreateRequest() != nil:
			err = s.create(ctx, guarded, req.GetCreateRequest())
		case req.GetCancelRequest() != nil:
			err = guarded.stream.Cancel(ctx, req.GetCancelRequest().WatchId)
		case req.GetProgressRequest() != nil:
			err = guarded.stream.Progress(ctx)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// create starts a watch, or tells the client why it was rejected.
func (s *watchServer) create(ctx context.Context, guarded *guardedStream, req *pb.WatchCreateRequest) error {
	if s.admit != nil {
		if err := s.admit(); err != nil {
			return guarded.stream.Refuse(ctx, err.Error())
		}
	}
	// When users or roles change, the permissions of all watches are checked again. That check can
	// miss a watch that is still being created. So if users or roles change while this function
	// runs, repeat the check before returning.
	service := s.admission.Auth
	before := service.Rules().Version()
	defer func() {
		if rules := service.Rules(); rules.Version() != before {
			guarded.recheck(service, rules)
		}
	}()
	if service.Off() {
		if err := s.start(ctx, guarded.stream, req); !auth.IsOld(err) {
			return err
		}
	}
	check := func(c *auth.Caller) error {
		if err := guarded.permit(c, req.Key, req.RangeEnd); err != nil {
			return err
		}
		guarded.user(c.Name())
		return nil
	}
	err := service.Run(ctx, check, func(ctx context.Context) error {
		err := service.Fresh()
		if err == nil {
			err = s.start(ctx, guarded.stream, req)
		}
		return err
	})
	if rejectsWatch(err) {
		return guarded.stream.Refuse(ctx, err.Error())
	}
	return err
}

// start creates a watch that has passed its permission check. If the client asks for it (see
// reqctx.RequestRetained), the watch may start below the compaction revision, in the history that
// replicas still retain. That needs the root role.
func (s *watchServer) start(ctx context.Context, stream *watch.Stream, req *pb.WatchCreateRequest) error {
	if req.StartRevision <= 0 || !reqctx.RetainedRequested(ctx) {
		return stream.Create(ctx, req)
	}
	oldest, _, err := s.router.Oldest(s.admission.ForHistory(ctx))
	if err != nil {
		return err
	}
	return stream.CreatePast(ctx, req, oldest)
}

const (
	// A watch stream reads no further request while maxWatchQueueBytes are not handled yet. That is
	// about 100 requests, and a tenant's charge for the stream (streamBytes) covers it. A larger
	// request stays charged, because the stream reads the next one only after it is handled.
	maxWatchQueueBytes = 16 << 10
	// watchRequestBytes is the memory of a decoded request, apart from its keys and filters.
	watchRequestBytes = 144
)

// watchQueue passes the requests of one watch stream to a handler, in order. Requests that arrive
// during a call of the handler form the next batch. An empty queue has no goroutine.
type watchQueue struct {
	handle func(batch []*pb.WatchRequest)
	// handled is signaled after each batch.
	handled chan struct{}

	mu struct {
		sync.Mutex
		waiting []*pb.WatchRequest
		// bytes is the size of the waiting requests and of the batch that is being handled. The
		// goroutine runs while it is not zero.
		bytes int
	}
}

func newWatchQueue(handle func([]*pb.WatchRequest)) *watchQueue {
	return &watchQueue{handle: handle, handled: make(chan struct{}, 1)}
}

// add queues a request, and then waits until the queue has capacity for more.
func (q *watchQueue) add(ctx context.Context, req *pb.WatchRequest) error {
	size := watchRequestBytes + proto.Size(req) + 4*cap(req.GetCreateRequest().GetFilters())
	q.mu.Lock()
	if q.mu.bytes == 0 {
		go q.run()
	}
	q.mu.waiting, q.mu.bytes = append(q.mu.waiting, req), q.mu.bytes+size
	q.mu.Unlock()
	return q.awaitBelow(ctx, maxWatchQueueBytes)
}

// drain waits until all requests are handled.
func (q *watchQueue) drain(ctx context.Context) error { return q.awaitBelow(ctx, 1) }

func (q *watchQueue) awaitBelow(ctx context.Context, limit int) error {
	for {
		q.mu.Lock()
		bytes := q.mu.bytes
		q.mu.Unlock()
		if bytes < limit {
			return nil
		}
		select {
		case <-q.handled:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (q *watchQueue) run() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.mu.bytes > 0 {
		batch, bytes := q.mu.waiting, q.mu.bytes
		q.mu.waiting = nil
		q.mu.Unlock()
		q.handle(batch)
		q.mu.Lock()
		q.mu.bytes -= bytes
		syncutil.Wake(q.handled)
	}
}
