package api

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/watch"
)

// remoteWatch is a watch stream on a member whose sequencer responds only when the test says so.
type remoteWatch struct {
	grpc.BidiStreamingServer[pb.WatchRequest, pb.WatchResponse]
	requests  chan *pb.WatchRequest
	responses chan watch.Response
	// revision is the sequencer's revision. A request reads it, and then waits for respond.
	revision, roundTrips atomic.Int64
	respond              chan struct{}
}

func (w *remoteWatch) TryCurrent() (ownership.Grant, bool) { return ownership.Grant{}, false }

func (w *remoteWatch) Current(ctx context.Context) (ownership.Grant, error) {
	w.roundTrips.Add(1)
	g := ownership.Grant{First: w.revision.Load()}
	select {
	case <-w.respond:
		return g, nil
	case <-ctx.Done():
		return g, ctx.Err()
	}
}

func (w *remoteWatch) Recv() (*pb.WatchRequest, error) {
	if req, ok := <-w.requests; ok {
		return req, nil
	}
	return nil, io.EOF
}

func startRemoteWatch(t *testing.T) *remoteWatch {
	w := &remoteWatch{requests: make(chan *pb.WatchRequest, 1000), responses: make(chan watch.Response, 1000), respond: make(chan struct{})}
	w.revision.Store(1)
	hub := newHub(t, w)
	ctx, end := context.WithCancelCause(t.Context())
	server, stream := &watchServer{admission: &admission.Control{Auth: authOff(t)}}, hub.NewStream()
	go func() { _ = server.receive(ctx, w, &guardedStream{stream: stream, ctx: ctx, end: end}) }()
	go func() {
		_ = stream.Run(ctx, func(r *watch.Response) error {
			w.responses <- *r
			return nil
		})
	}()
	return w
}

func (w *remoteWatch) create(key []byte) {
	w.requests <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key}}}
}

func TestWatchRequestsShareRoundTripsAndKeepTheirOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := startRemoteWatch(t)
		w.create([]byte("k"))
		synctest.Wait()
		// This write is acknowledged while the first response of the sequencer is in transit.
		w.revision.Store(2)
		const watches = 30
		for id := range int64(watches) {
			w.create([]byte("k"))
			w.requests <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id + 1}}}
			w.requests <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
		}
		// The requests still count after the client has closed its side.
		close(w.requests)
		synctest.Wait()
		close(w.respond)
		require.EqualValues(t, 1, (<-w.responses).Revision)
		for id := range int64(watches) {
			created, canceled := <-w.responses, <-w.responses
			require.Equal(t, []any{true, id + 1, int64(2)}, []any{created.Created, created.WatchID, created.Revision})
			require.Equal(t, []any{true, id + 1}, []any{canceled.Canceled, canceled.WatchID})
		}
		require.EqualValues(t, 2, w.roundTrips.Load())
	})
}

func TestWatchStreamReadsAheadOnlyUpToItsLimit(t *testing.T) {
	for keyBytes, maxRead := range map[int]int{1: maxWatchQueueBytes / watchRequestBytes, maxWatchQueueBytes: 1} {
		synctest.Test(t, func(t *testing.T) {
			w, watches := startRemoteWatch(t), 300
			for range watches {
				w.create(make([]byte, keyBytes))
			}
			close(w.requests)
			synctest.Wait()
			require.LessOrEqual(t, watches-len(w.requests), maxRead)
			close(w.respond)
			for id := range int64(watches) {
				require.Equal(t, id, (<-w.responses).WatchID)
			}
		})
	}
}
