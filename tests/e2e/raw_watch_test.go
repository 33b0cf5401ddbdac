package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// rawWatch is one watch stream without the client library, which hides fragments, creation and
// cancellation.
type rawWatch struct {
	t      *testing.T
	stream grpc.BidiStreamingClient[pb.WatchRequest, pb.WatchResponse]
	in     chan *pb.WatchResponse
}

func openRaw(t *testing.T, cli *clientv3.Client, opts ...grpc.CallOption) *rawWatch {
	t.Helper()
	ctx := testcluster.Context(t)
	stream, err := pb.NewWatchClient(cli.ActiveConnection()).Watch(ctx, append(opts, grpc.MaxCallRecvMsgSize(64<<20))...)
	require.NoError(t, err)
	w := &rawWatch{t: t, stream: stream, in: make(chan *pb.WatchResponse, 1)}
	go func() {
		defer close(w.in)
		for {
			m, err := stream.Recv()
			if err != nil {
				return
			}
			select {
			case w.in <- m:
			case <-ctx.Done():
				return
			}
		}
	}()
	return w
}

func (w *rawWatch) create(r *pb.WatchCreateRequest) {
	w.t.Helper()
	assert.NoError(w.t, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}))
}

func (w *rawWatch) cancel(id int64) {
	w.t.Helper()
	require.NoError(w.t, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}))
}

func (w *rawWatch) progress() {
	w.t.Helper()
	require.NoError(w.t, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}))
}

// next returns the next response of any kind.
func (w *rawWatch) next() *pb.WatchResponse {
	w.t.Helper()
	select {
	case m, ok := <-w.in:
		if !ok {
			w.t.Fatal("the watch stream ended")
		}
		return m
	case <-time.After(testcluster.Timeout):
		w.t.Fatal("no response on the watch stream")
	}
	return nil
}

// created creates a watch and reads its confirmation.
func (w *rawWatch) created(r *pb.WatchCreateRequest) *pb.WatchResponse {
	w.t.Helper()
	w.create(r)
	m := w.next()
	if !m.Created || m.Canceled {
		w.t.Fatalf("creating a watch: %v", m)
	}
	return m
}

// formatEvents formats each event as a line of text, without the test's prefix.
func formatEvents(events []*mvccpb.Event) []string {
	var s []string
	for _, ev := range events {
		line := fmt.Sprintf("put %s=%.20s@%d", short(ev.Kv.Key), ev.Kv.Value, ev.Kv.ModRevision)
		if ev.Type == mvccpb.Event_DELETE {
			line = fmt.Sprintf("delete %s@%d", short(ev.Kv.Key), ev.Kv.ModRevision)
		}
		if ev.PrevKv != nil {
			line += fmt.Sprintf(" (was %.20s@%d)", ev.PrevKv.Value, ev.PrevKv.ModRevision)
		}
		s = append(s, line)
	}
	return s
}

// collect reads n events from a client library watch.
func collect(t *testing.T, ch clientv3.WatchChan, n int) string {
	t.Helper()
	var s []string
	deadline := time.After(testcluster.Timeout)
	for len(s) < n {
		select {
		case resp, ok := <-ch:
			if !ok {
				t.Fatalf("the watch ended after %v", s)
			}
			require.NoError(t, resp.Err(), "after %v", s)
			var events []*mvccpb.Event
			for _, ev := range resp.Events {
				events = append(events, (*mvccpb.Event)(ev))
			}
			s = append(s, formatEvents(events)...)
		case <-deadline:
			t.Fatalf("only %v came", s)
		}
	}
	return strings.Join(s, ", ")
}
