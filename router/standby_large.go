package router

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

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
