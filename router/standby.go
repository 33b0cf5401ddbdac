package router

import (
	"context"
	"errors"
	"io"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
)

// History is a batch of events from a standby's source cluster. It contains only complete
// revisions, in order.
type History struct {
	// Auth is the standby's auth version, which identifies the current replication session.
	Auth uint64
	// Exact is the first revision at which the standby has the source's complete state.
	Exact  int64
	Events []*kvdpb.HistoryEvent
}

// WriteHistory writes a batch of the source cluster's events to this standby. It sends the events
// to the owners of their keys, and waits until all are written. It is safe to repeat, whether it
// succeeded or failed. newest is the largest revision among the shards that were contacted.
//
// A batch without events goes to all shards and acts as a barrier. Afterward, no write from an
// earlier replication session can be applied.
func (r *Router) WriteHistory(ctx context.Context, h *History) (newest int64, err error) {
	answers, err := r.SendHistory(ctx, &kvdpb.HistoryRequest{Start: keyspace.Min(), End: keyspace.Max(), Auth: h.Auth, Exact: h.Exact, Events: h.Events})
	for _, a := range answers {
		newest = max(newest, a.Revision)
	}
	return newest, err
}

// SendHistory is like WriteHistory for the request's span, which must consist of whole shards. It
// returns the owners' responses. Without events, they cover each key of the span exactly once.
func (r *Router) SendHistory(ctx context.Context, h *kvdpb.HistoryRequest) (all []*kvdpb.HistoryAnswer, err error) {
	pieces, ok := r.shardClient.routes.split(keyspace.Span{Start: h.Start, End: h.End})
	if !ok {
		return nil, clientError(errNoRoute)
	}
	var mu sync.Mutex
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxParallel)
	for _, p := range pieces {
		events := within(h.Events, p.span)
		if len(events) == 0 && len(h.Events) > 0 {
			continue
		}
		group.Go(func() error {
			for {
				n := nextRequest(events)
				answers, err := r.writePiece(ctx, h, events[:n], p.span)
				mu.Lock()
				all = append(all, answers...)
				mu.Unlock()
				if events = events[n:]; err != nil || len(events) == 0 {
					return err
				}
			}
		})
	}
	err = group.Wait()
	return all, clientError(err)
}

// RangeCopied streams a standby's keys at the request's revision, which all shards must have
// reached. During a copy, that revision may be above the one that clients can read.
func (r *Router) RangeCopied(ctx context.Context, req *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
	p, _, err := r.reads.pastAt(ctx, 0)
	if err == nil {
		p.at = req.Revision
		err = r.reads.streamAt(ctx, req, p, p.at, send)
	}
	return clientError(err)
}

// within returns the events whose keys are in the span.
func within(events []*kvdpb.HistoryEvent, span keyspace.Span) (some []*kvdpb.HistoryEvent) {
	var key []byte
	for _, e := range events {
		if key = keyspace.AppendUser(key[:0], e.GetKey()); span.Contains(key) {
			some = append(some, e)
		}
	}
	return some
}

// writePiece writes the source cluster's events for a span that is expected to lie within one
// shard. The shard may have been split in the meantime. Its owner then writes only the start of the
// span, and writePiece sends the remaining events to the next shard's owner.
func (r *Router) writePiece(ctx context.Context, h *kvdpb.HistoryRequest, events []*kvdpb.HistoryEvent, span keyspace.Span,
) (answers []*kvdpb.HistoryAnswer, err error) {
	f := r.shardClient.takeFlight()
	defer r.shardClient.putFlight(f)
	for attempt := 0; !span.Empty(); {
		d := r.shardClient.routes.lookup(span.Start)
		req := &kvdpb.HistoryRequest{Shard: d.GetShard(), Start: span.Start, End: span.End, Auth: h.Auth, Exact: h.Exact, Events: events, Hash: h.Hash}
		answer, err := callOwner(ctx, r.shardClient, d, attempt,
			func(rep Replica) (*kvdpb.HistoryAnswer, error) { return rep.History(ctx, req) },
			func(ctx context.Context, conn *grpc.ClientConn) (*kvdpb.HistoryAnswer, error) {
				return sendHistory(ctx, conn, req)
			})
		if err == nil {
			answers = append(answers, answer)
			span.Start = answer.End
			events = within(events, span)
			attempt = 0
			continue
		}
		if attempt, err = r.shardClient.nextTry(ctx, f, d, attempt, false, err); err != nil {
			return answers, err
		}
	}
	return answers, nil
}

// standbyServer is the gRPC service on a standby that receives the source cluster's events when
// another member forwards them to a local shard owner.
type standbyServer struct {
	kvdpb.UnimplementedHistoriesServer
	replicas Replicas
}

// Write implements kvdpb.HistoriesServer.
func (s *standbyServer) Write(ctx context.Context, req *kvdpb.HistoryRequest) (*kvdpb.HistoryAnswer, error) {
	rep, ok := s.replicas.Replica(req.Shard)
	if !ok {
		return &kvdpb.HistoryAnswer{Failure: appendError(nil, link.ErrNoReplica)}, nil
	}
	answer, err := rep.History(ctx, req)
	if err != nil {
		return &kvdpb.HistoryAnswer{Failure: appendError(nil, err)}, nil
	}
	return answer, nil
}

const (
	// largeRevision is a size in bytes. If the events of one revision of the source cluster are at
	// least this large, they are sent in a request of their own. The shard's owner can then write
	// the revision's deletions to its raft log as bulk deletes, which do not list each key.
	largeRevision = 4 << 20
	// historyPart is the size of the messages in which a large request is streamed to another
	// member.
	historyPart = 1 << 20
	// maxUnaryHistory is the size of the largest batch of source events that is sent as a single
	// message. Larger batches are streamed.
	maxUnaryHistory = 48 << 20
	// eventOverhead is an upper bound on the size of an event, excluding its key and value.
	eventOverhead = 64
)

func eventBytes(e *kvdpb.HistoryEvent) int {
	return len(e.GetKey()) + len(e.GetValue()) + eventOverhead
}

// nextRequest returns how many events, from the start of the list, go into the next request. A
// large revision (at least largeRevision bytes) gets a request of its own. All consecutive smaller
// revisions share one request.
func nextRequest(events []*kvdpb.HistoryEvent) int {
	for first := 0; first < len(events); {
		end, size := first, 0
		for ; end < len(events) && events[end].GetRevision() == events[first].GetRevision(); end++ {
			size += eventBytes(events[end])
		}
		switch {
		case size < largeRevision:
			first = end
		case first == 0:
			return end
		default:
			return first
		}
	}
	return len(events)
}

// sendHistory sends a batch of the source cluster's events to another member. It streams the batch
// if it is too large for one message.
func sendHistory(ctx context.Context, conn *grpc.ClientConn, req *kvdpb.HistoryRequest) (*kvdpb.HistoryAnswer, error) {
	client, size := kvdpb.NewHistoriesClient(conn), 0
	for _, e := range req.Events {
		size += eventBytes(e)
	}
	if size <= maxUnaryHistory {
		return client.Write(ctx, req)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := kvdpb.NewLargeHistoriesClient(conn).Write(ctx)
	if err != nil {
		return nil, err
	}
	// If Send fails with io.EOF, CloseAndRecv below reports the actual cause.
	for events := req.Events; len(events) > 0 && err == nil; {
		n := 0
		for size = 0; n < len(events) && size < historyPart; n++ {
			size += eventBytes(events[n])
		}
		err = stream.Send(&kvdpb.HistoryRequest{
			Shard: req.Shard, Start: req.Start, End: req.End, Auth: req.Auth, Exact: req.Exact, Events: events[:n]})
		events = events[n:]
	}
	if err != nil && !errors.Is(err, io.EOF) {
		// Do not close the stream normally, because the receiver would take the events sent so far
		// for the complete request.
		return nil, err
	}
	return stream.CloseAndRecv()
}

// largeStandbyServer receives the requests that sendHistory streams.
type largeStandbyServer struct {
	kvdpb.UnimplementedLargeHistoriesServer
	whole *standbyServer
}

// Write implements kvdpb.LargeHistoriesServer.
func (s *largeStandbyServer) Write(stream grpc.ClientStreamingServer[kvdpb.HistoryRequest, kvdpb.HistoryAnswer]) error {
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		req.Events = append(req.Events, part.Events...)
	}
	answer, err := s.whole.Write(stream.Context(), req)
	if err != nil {
		return err
	}
	return stream.SendAndClose(answer)
}
