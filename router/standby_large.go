package router

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// largeRevision is the size from which a revision of the source is written on its own, which
	// lets the owner log its deletions as bulk deletes.
	largeRevision = 4 << 20
	// historyPart is the size of the messages in which a large request is streamed to another
	// member.
	historyPart = 1 << 20
	// maxUnaryHistory is the largest request that is sent as one message, as earlier releases
	// expect.
	maxUnaryHistory = 48 << 20
	// eventOverhead is an upper bound on the size of an event, excluding its key and value.
	eventOverhead = 64
)

func eventBytes(e *kvdpb.HistoryEvent) int {
	return len(e.GetKey()) + len(e.GetValue()) + eventOverhead
}

// nextRequest returns how many of the leading events go into one request: one large revision, or
// all revisions before the next large one.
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

// sendHistory sends a request to another member, in parts if it is too large for one message.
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
	// A failed Send reports its cause in CloseAndRecv.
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
		// Closing the stream would make the part that was sent look complete.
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
