package watch

import (
	"context"
	"errors"
	"math"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// chunkBytes limits the keys and values in one message of events to another member. A single
// revision may exceed it.
const chunkBytes = 256 << 10

// maxFrameBytes is the hard limit on one message of the Follow stream. It matters for a single
// large revision, such as that of a range delete.
const maxFrameBytes = 16 << 20

var errFrameFull = errors.New("watch: the events do not fit into one frame")

// feedEventBytes returns the approximate encoded size of an event.
func feedEventBytes(e *kvdpb.FeedEvent) int {
	return len(e.Key) + len(e.Value) + len(e.Prev.GetValue()) + 48
}

// RegisterFeed registers the gRPC service through which other members receive the events of local
// replicas. Register it on the peer port.
func (h *Hub) RegisterFeed(r grpc.ServiceRegistrar) { kvdpb.RegisterFeedServer(r, &feedServer{hub: h}) }

type feedServer struct {
	kvdpb.UnimplementedFeedServer
	hub *Hub
}

// serving returns the segment that contains the keys [start, end) and gets its events from the
// local replica of shard id. It also returns that replica's descriptor generation, and the keys as
// a span. It fails if there is no such segment.
func (f *feedServer) serving(id uint64, start, end []byte) (*segment, uint64, keyspace.Span, error) {
	span := keyspace.Span{Start: start, End: end}
	if span.Empty() || !keyspace.Users().ContainsSpan(span) {
		return nil, 0, span, status.Errorf(codes.InvalidArgument, "watch: cannot feed %v", span)
	}
	segs := f.hub.topology.Load().covering(span)
	if len(segs) != 1 || !segs[0].source.local || segs[0].source.shard != id || !segs[0].span.ContainsSpan(span) {
		return nil, 0, span, status.Errorf(codes.FailedPrecondition, "watch: no replica of shard %d here covers %v", id, span)
	}
	return segs[0], segs[0].source.generation(), span, nil
}

// errStopping ends the event streams that this member serves to other members, when it shuts down.
var errStopping = status.Error(codes.Unavailable, "watch: the member is stopping")

// StopFeeding ends the event streams that this member serves to other members, and rejects new
// ones. Those members then switch to another replica before this member falls behind. Call it at
// the start of a shutdown.
func (h *Hub) StopFeeding() { h.stopFeeding() }

// Follow implements kvdpb.FeedServer.
func (f *feedServer) Follow(req *kvdpb.FollowRequest, stream grpc.ServerStreamingServer[kvdpb.FollowFrame]) error {
	f.hub.interest.Add(1)
	defer f.hub.interest.Add(-1)
	if f.hub.feeding.Err() != nil {
		return errStopping
	}
	s, generation, span, err := f.await(stream.Context(), req)
	if err != nil {
		return err
	}
	changed := make(chan struct{}, 1)
	t := f.hub.live.newTask(func() { syncutil.Wake(changed) })
	s.subscribe(t)
	defer s.unsubscribe(t)
	s.source.follow(t)
	defer s.source.unfollow(t)
	told := cursor{rev: max(req.From-1, 0)}
	for first := true; ; first = false {
		frame, ended, err := f.frame(s, span, &told, first)
		if err != nil {
			return err
		}
		if frame != nil {
			frame.Generation = generation
			if err := stream.Send(frame); err != nil {
				return err
			}
			continue
		}
		// The generation can change while the segment stays. The receiver needs the new generation
		// to use the owner's responses, and learns it by reconnecting.
		if ended || s.source.generation() != generation {
			return nil
		}
		select {
		case <-changed:
		case <-stream.Context().Done():
			return status.FromContextError(stream.Context().Err()).Err()
		case <-f.hub.feeding.Done():
			return errStopping
		}
	}
}

// pendingReplicaWait is how long another member's Follow call waits for a replica that this member
// is still creating.
const pendingReplicaWait = time.Second

// await is like [feedServer.serving], but waits for a replica that the range map already assigns to
// this member. After a split, the new shard's replica appears shortly after the map changes.
func (f *feedServer) await(ctx context.Context, req *kvdpb.FollowRequest) (*segment, uint64, keyspace.Span, error) {
	ctx, cancel := context.WithTimeout(ctx, pendingReplicaWait)
	defer cancel()
	for {
		// Get the notification channel before checking for the replica, so that a replica that
		// appears in between is not missed.
		rebuilt := f.hub.nextTopology()
		coming := f.coming(req.Shard, keyspace.Span{Start: req.Start, End: req.End})
		s, generation, span, err := f.serving(req.Shard, req.Start, req.End)
		if err == nil || !coming {
			return s, generation, span, err
		}
		select {
		case <-rebuilt:
		case <-ctx.Done():
			return nil, 0, span, err
		case <-f.hub.feeding.Done():
			return nil, 0, span, errStopping
		}
	}
}

// coming reports whether this member should have a replica of a shard but does not have it yet.
func (f *feedServer) coming(id uint64, span keyspace.Span) bool {
	if span.Empty() || f.hub.local(id) != nil {
		return false
	}
	for _, d := range f.hub.cfg.Map().Overlapping(span) {
		if d.Shard == id && f.hub.holds(d) {
			return true
		}
	}
	return false
}

// cursor is the progress of a member that streams events from this member: the last revision and
// the last applied Raft index that were sent to it.
type cursor struct {
	rev     int64
	applied uint64
}

// frame builds the next message of the Follow stream, which sends a segment's events to another
// member. The cursor argument records what has been sent so far, and frame advances it. The message
// is nil if there is nothing to send. ended is true if the segment has been replaced and has no
// more events to send.
func (f *feedServer) frame(s *segment, span keyspace.Span, told *cursor, first bool) (frame *kvdpb.FollowFrame, ended bool, err error) {
	// Read the applied Raft index before the segment's contents, so that the contents include all
	// events up to that index.
	s.source.mu.Lock()
	applied := s.source.mu.applied
	s.source.mu.Unlock()
	v := s.contents()
	if v.frozen {
		// The replica may have applied further events, which a replaced segment does not receive.
		applied = told.applied
	}
	if !v.covers(told.rev) {
		*told = cursor{rev: v.resolved, applied: applied}
		return &kvdpb.FollowFrame{Jump: true, Resolved: v.resolved, Applied: applied}, false, nil
	}
	if v.resolved <= told.rev && !first && applied == told.applied {
		return nil, v.frozen, nil
	}
	to := max(v.resolved, told.rev)
	entries, upto := nextEntries([]contents{v}, told.rev, to, chunkBytes)
	entries = within(entries, span, s.span)
	events, err := f.encode(entries, maxFrameBytes, false)
	if errors.Is(err, errFrameFull) {
		// The events do not fit into one message, so tell the receiving member to skip them. Its
		// watches fetch them with Read, which sends them in chunks.
		told.rev = upto
		return &kvdpb.FollowFrame{Jump: true, Resolved: upto}, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	frame = &kvdpb.FollowFrame{Events: events, Resolved: min(upto, v.resolved)}
	if upto == to {
		frame.Applied, told.applied = applied, applied
	}
	told.rev = upto
	return frame, false, nil
}

// encode converts entries to messages for another member, with their previous values unless
// omitPrev is set. It fails with errFrameFull if the events take more than limit bytes.
func (f *feedServer) encode(entries []*entry, limit int, omitPrev bool) ([]*kvdpb.FeedEvent, error) {
	reader := prevReader{hub: f.hub}
	defer reader.close()
	events := make([]*kvdpb.FeedEvent, 0, len(entries))
	for _, e := range entries {
		event := feedEvent(e)
		if !omitPrev {
			if err := reader.read(e); err != nil {
				return nil, status.Errorf(codes.Unavailable, "watch: %v", err)
			}
			event.Prev = feedPrev(e)
		}
		if limit -= feedEventBytes(event); limit < 0 {
			return nil, errFrameFull
		}
		events = append(events, event)
	}
	return events, nil
}

// Read implements kvdpb.FeedServer.
func (f *feedServer) Read(req *kvdpb.FeedReadRequest, stream grpc.ServerStreamingServer[kvdpb.FeedChunk]) error {
	s, _, span, err := f.serving(req.Shard, req.Start, req.End)
	if err != nil {
		return err
	}
	if req.From <= 0 {
		return status.Errorf(codes.InvalidArgument, "watch: cannot read from revision %d", req.From)
	}
	maxBytes := f.hub.cfg.WindowBytes
	if req.MaxBytes > 0 {
		maxBytes = int(min(req.MaxBytes, uint64(maxBytes)))
	}
	ctx, cancel := context.WithTimeout(stream.Context(), readTimeout)
	defer cancel()
	f.resolveOnce(ctx, s, req.To)
	to := min(req.To, s.resolved())
	if to < req.From {
		return stream.Send(&kvdpb.FeedChunk{Next: req.From})
	}
	entries, next, err := f.hub.readSegment(ctx, s, historyQuery{span: span, from: req.From, to: to, maxBytes: maxBytes})
	var compacted *mvcc.CompactedError
	switch {
	case errors.As(err, &compacted):
		return stream.Send(&kvdpb.FeedChunk{CompactRevision: compacted.CompactRevision})
	case errors.Is(err, errMoved), errors.Is(err, ErrNoReplica):
		return status.Errorf(codes.FailedPrecondition, "%v", err)
	case err != nil:
		return status.Errorf(codes.Unavailable, "%v", err)
	}
	events, err := f.encode(entries, math.MaxInt, req.OmitPrev)
	if err != nil {
		return err
	}
	for len(events) > 0 {
		n, size := 0, 0
		for n < len(events) && size < chunkBytes {
			size += feedEventBytes(events[n])
			n++
		}
		if err := stream.Send(&kvdpb.FeedChunk{Events: events[:n]}); err != nil {
			return err
		}
		events = events[n:]
	}
	return stream.Send(&kvdpb.FeedChunk{Next: next})
}

// resolveOnce asks the shard's owner to advance the segment's resolved revision to rev, if it is
// lower. It is used when another member requests history up to rev. For an idle shard, that member
// may know a higher resolved revision than this member does, and its read could otherwise never
// finish.
//
// resolveOnce makes a single attempt. It bypasses the hub's resolver, which would retry an invalid
// revision forever.
func (f *feedServer) resolveOnce(ctx context.Context, s *segment, rev int64) {
	if s.readable() >= rev {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, maxHeaderWait)
	defer cancel()
	f.hub.cfg.Resolver.Resolve(ctx, rev, []uint64{s.source.shard}, func(res shard.Resolved) {
		if res.Revision > 0 {
			f.hub.saw(res.Revision)
			s.source.onResponse(res)
		}
	})
}
