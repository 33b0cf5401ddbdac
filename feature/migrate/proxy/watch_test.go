package proxy

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// breaking is a server with a fixed history, whose watch streams fail repeatedly.
type breaking struct {
	etcdserverpb.UnimplementedWatchServer
	etcdserverpb.UnimplementedKVServer
	events []*mvccpb.Event

	mu      sync.Mutex
	random  *rand.Rand
	streams int
}

func (s *breaking) last() int64 { return s.events[len(s.events)-1].Kv.ModRevision }

func (s *breaking) Range(context.Context, *etcdserverpb.RangeRequest) (*etcdserverpb.RangeResponse, error) {
	return &etcdserverpb.RangeResponse{Header: &etcdserverpb.ResponseHeader{Revision: s.last()}}, nil
}

func (s *breaking) below(n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.random.IntN(n)
}

// Watch sends the requested events in messages of random sizes, and fails after some of them.
func (s *breaking) Watch(stream etcdserverpb.Watch_WatchServer) error {
	s.mu.Lock()
	s.streams++
	s.mu.Unlock()
	left := 1 + s.below(25)
	header := &etcdserverpb.ResponseHeader{Revision: s.last()}
	send := func(resp *etcdserverpb.WatchResponse) error {
		if left--; left < 0 {
			return status.Error(codes.Unavailable, "the line breaks")
		}
		resp.Header = header
		return stream.Send(resp)
	}
	taken := map[int64]bool{}
	for {
		req, err := stream.Recv()
		if err != nil {
			return err
		}
		if cancel := req.GetCancelRequest(); cancel != nil && taken[cancel.WatchId] {
			delete(taken, cancel.WatchId)
			if err := send(&etcdserverpb.WatchResponse{WatchId: cancel.WatchId, Canceled: true}); err != nil {
				return err
			}
		}
		create := req.GetCreateRequest()
		if create == nil {
			continue
		}
		if create.WatchId == 0 || taken[create.WatchId] {
			return status.Errorf(codes.InvalidArgument, "watch id %d", create.WatchId)
		}
		taken[create.WatchId] = true
		if err := send(&etcdserverpb.WatchResponse{WatchId: create.WatchId, Created: true}); err != nil {
			return err
		}
		at := 0
		for at < len(s.events) && s.events[at].Kv.ModRevision < create.StartRevision {
			at++
		}
		for at < len(s.events) {
			end := min(len(s.events), at+1+s.below(20))
			inside := end < len(s.events) && s.events[end].Kv.ModRevision == s.events[end-1].Kv.ModRevision
			for inside && !create.Fragment {
				end++
				inside = end < len(s.events) && s.events[end].Kv.ModRevision == s.events[end-1].Kv.ModRevision
			}
			if err := send(&etcdserverpb.WatchResponse{WatchId: create.WatchId, Events: s.events[at:end], Fragment: inside}); err != nil {
				return err
			}
			at = end
		}
	}
}

// serveFake runs a server behind a proxy, and returns a connection to the proxy.
func serveFake(t *testing.T, fake *breaking) *grpc.ClientConn {
	t.Helper()
	behind, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	etcdserverpb.RegisterWatchServer(server, fake)
	etcdserverpb.RegisterKVServer(server, fake)
	go func() { _ = server.Serve(behind) }()
	t.Cleanup(server.Stop)
	p, err := New(Config{From: Side{Endpoints: []string{"http://" + behind.Addr().String()}}, MaxRequestBytes: 1 << 20,
		Gateway: func(*grpc.ClientConn, int) (http.Handler, error) { return http.NotFoundHandler(), nil }})
	require.NoError(t, err)
	before, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	served := make(chan error, 1)
	go func() { served <- p.Serve(Listener{Listener: before}) }()
	t.Cleanup(func() {
		p.Close()
		require.NoError(t, <-served)
	})
	conn, err := grpc.NewClient(before.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// The client's stream survives any failure of the server's stream. Each event arrives once and in
// order, and no response is repeated. That also holds after the client has closed its side.
func TestProxiedWatchDeliversEachEventOnceWhenStreamsBreak(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			fake := &breaking{random: rand.New(rand.NewPCG(seed, 2))}
			for revision := int64(2); revision < 25; revision++ {
				for i := range 1 + fake.random.IntN(12)*fake.random.IntN(2) {
					fake.events = append(fake.events, &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: fmt.Appendf(nil, "%d", i), ModRevision: revision}})
				}
			}
			stream, err := etcdserverpb.NewWatchClient(serveFake(t, fake)).Watch(ctx)
			require.NoError(t, err)
			create := func(request *etcdserverpb.WatchCreateRequest) {
				request.Key, request.RangeEnd = []byte{0}, []byte{0}
				require.NoError(t, stream.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: request}}))
			}
			// starts maps watch IDs to start revisions. The fourth watch is not listed, because it
			// must be rejected for its duplicate ID.
			starts := map[int64]int64{0: 1, 1: 9, 7: 1}
			create(&etcdserverpb.WatchCreateRequest{StartRevision: 1, Fragment: true})
			create(&etcdserverpb.WatchCreateRequest{StartRevision: 9})
			create(&etcdserverpb.WatchCreateRequest{StartRevision: 1, Fragment: true, WatchId: 7})
			create(&etcdserverpb.WatchCreateRequest{StartRevision: 1, WatchId: 7})
			halfClosed := seed%2 == 1
			if halfClosed {
				require.NoError(t, stream.CloseSend())
			}
			got, created, refused := map[int64][]*mvccpb.Event{}, map[int64]int{}, 0
			want := func(id int64) (all []*mvccpb.Event) {
				for _, event := range fake.events {
					if event.Kv.ModRevision >= starts[id] {
						all = append(all, event)
					}
				}
				return all
			}
			complete := func() bool {
				for id := range starts {
					if len(got[id]) < len(want(id)) {
						return false
					}
				}
				return refused > 0
			}
			receive := func() *etcdserverpb.WatchResponse {
				resp, err := stream.Recv()
				require.NoError(t, err)
				switch {
				case resp.Created && resp.Canceled:
					refused++
				case resp.Created:
					created[resp.WatchId]++
				default:
					got[resp.WatchId] = append(got[resp.WatchId], resp.Events...)
				}
				return resp
			}
			for !complete() {
				receive()
			}
			for id := range starts {
				require.Equal(t, 1, created[id])
				for i, event := range want(id) {
					require.Equal(t, event.Kv.ModRevision, got[id][i].Kv.ModRevision, "watch %d, event %d", id, i)
					require.Equal(t, string(event.Kv.Key), string(got[id][i].Kv.Key), "watch %d, event %d", id, i)
				}
			}
			require.Equal(t, 1, refused)
			if halfClosed {
				return
			}

			// The client gets one cancel response for a canceled watch, even if the server stream
			// breaks during the cancellation.
			require.NoError(t, stream.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CancelRequest{
				CancelRequest: &etcdserverpb.WatchCancelRequest{WatchId: 7},
			}}))
			for {
				if resp := receive(); resp.Canceled {
					require.EqualValues(t, 7, resp.WatchId)
					break
				}
			}
			require.Equal(t, len(want(7)), len(got[7]))
		})
	}
}

// recorder is a client's stream that keeps the responses.
type recorder struct {
	grpc.ServerStream
	responses []*etcdserverpb.WatchResponse
}

func (r *recorder) SendMsg(m any) error {
	r.responses = append(r.responses, m.(*etcdserverpb.WatchResponse))
	return nil
}

func TestIdleWatchLearnsItsProgressBeforeItMustLogInAgain(t *testing.T) {
	client := &recorder{}
	w := &watching{client: client, watchers: map[int64]*watcher{}}
	// Only watch 0 is behind. Watch 1 has the last event, and watch 2 starts in the future.
	for id, next := range []int64{3, 10, 50} {
		w.watchers[int64(id)] = &watcher{id: int64(id), request: &etcdserverpb.WatchCreateRequest{}, created: true, next: next}
	}
	require.NoError(t, w.respond(&etcdserverpb.WatchResponse{WatchId: -1, Header: &etcdserverpb.ResponseHeader{Revision: 9}}))
	require.Empty(t, client.responses)
	require.NoError(t, w.resume())
	require.Equal(t, &clientError{errElsewhere}, w.respond(&etcdserverpb.WatchResponse{WatchId: -1, Created: true, Canceled: true}))
	require.Len(t, client.responses, 1)
	require.Zero(t, client.responses[0].WatchId)
	require.EqualValues(t, 9, client.responses[0].Header.Revision)
}
