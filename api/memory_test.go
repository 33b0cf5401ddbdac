package api

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/feature/migrate"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// smallTenant is a server with the budget of a tenant on a member with a heap of 256 MiB.
func smallTenant(t *testing.T, edit func(*Config)) (*fixture, *memlimit.Budget, *grpc.ClientConn) {
	budget := memlimit.NewPools(256 << 20).Open()
	f := newFixture(t, func(c *Config) {
		withMemory(c, budget)
		withConsole(c)
		c.Tenancy.Responses = memlimit.New(128 << 20)
		if edit != nil {
			edit(c)
		}
	})
	conn, err := grpc.NewClient("passthrough:///"+f.addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10))
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return f, budget, conn
}

func (f *fixture) awaitMemory(why string, holds func(bytes int64) bool) {
	require.Eventually(f.t, func() bool { return holds(f.server.MemoryBytes()) }, time.Minute, time.Millisecond, why)
}

func isZero(bytes int64) bool { return bytes == 0 }

// TestEveryMethodAndRouteIsRejectedWhenTenantMemoryIsUsedUp calls everything that is registered,
// with a budget that is used up.
func TestEveryMethodAndRouteIsRejectedWhenTenantMemoryIsUsedUp(t *testing.T) {
	cfg, budget := withAllFeatures(t), memlimit.NewPools(256<<20).Open()
	withMemory(&cfg, budget)
	s, err := New(cfg)
	require.NoError(t, err)
	defer s.Stop(0)
	s.serveHTTP()
	budget.Sessions.Add(1 << 30)
	exhausted := status.Convert(memlimit.ErrExhausted).Message()

	for service, info := range s.grpc.GetServiceInfo() {
		for _, m := range info.Methods {
			name := "/" + service + "/" + m.Name
			err := s.gateway.conn.Invoke(t.Context(), name, &emptypb.Empty{}, &emptypb.Empty{})
			require.ErrorContains(t, err, exhausted, name)
		}
	}
	for _, pattern := range s.routes(false).patterns {
		require.Contains(t, s.features.routeCosts, firstSegment(pattern))
		require.HTTPBodyContains(t, s.httpServer.Handler.ServeHTTP, http.MethodGet, pattern, nil, exhausted)
	}
	near, far := net.Pipe()
	s.Take(far, true)
	_, err = near.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF, "a further connection is closed")
	require.EqualValues(t, 1<<30, budget.Sessions.Bytes())
}

// heldPuts keeps puts in flight until release is closed.
type heldPuts struct {
	*fakeRouter
	release chan struct{}
}

func (r heldPuts) Do(ctx context.Context, req proto.Message, raw []byte) (router.Response, error) {
	if _, ok := req.(*pb.PutRequest); !ok {
		return r.fakeRouter.Do(ctx, req, raw)
	}
	<-r.release
	return router.Response{Message: &pb.PutResponse{}, Revision: 1}, nil
}

func TestLargeRequestsWaitForMemory(t *testing.T) {
	const puts = 64
	release := make(chan struct{})
	f, budget, conn := smallTenant(t, func(c *Config) { c.Router = heldPuts{c.Router.(*fakeRouter), release} })
	finish := sync.OnceFunc(func() { close(release) })
	defer finish()
	put := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 1<<20)}
	var clients sync.WaitGroup
	for range puts {
		clients.Go(func() {
			_, err := pb.NewKVClient(conn).Put(t.Context(), put)
			assert.NoError(t, err)
		})
	}
	require.Eventually(t, func() bool { return budget.Requests.Stats().Waiting >= puts/3 }, time.Minute, time.Millisecond)
	require.Less(t, budget.Requests.Stats().Bytes, int64(40<<20))
	finish()
	clients.Wait()
	require.NoError(t, conn.Close())
	f.awaitMemory("all memory is released", isZero)
}

func TestUnreadSmallResponsesAreCharged(t *testing.T) {
	f, _, conn := smallTenant(t, nil)
	for range 200 {
		_, err := pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
		require.NoError(t, err)
	}
	f.awaitMemory("responses that were read hold nothing", isZero)

	// A call that is never written stands in for a client that does not read.
	m := f.server.memory
	tracked := track(nil)
	ctx := withConn(t.Context(), tracked)
	for range 1000 {
		(&unaryCall{Request: admission.Request{Control: m.admit}, memory: m, ctx: ctx}).respond(&pb.StatusResponse{})
	}
	require.InDelta(t, 1000*responseOverhead, f.server.MemoryBytes(), memlimit.Step)
	tracked.cancel()
	f.awaitMemory("a closed connection holds nothing", isZero)
}

// endlessStream streams keys until the client leaves.
type endlessStream struct{ *fakeRouter }

func (endlessStream) RangeStream(_ context.Context, _ *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
	for {
		if err := send(&pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Value: make([]byte, 512<<10)}}}); err != nil {
			return err
		}
	}
}

func TestStalledRangeStreamsStayWithinResponseMemoryBudget(t *testing.T) {
	f, _, conn := smallTenant(t, func(c *Config) {
		c.Router, c.Tenancy.Responses = endlessStream{c.Router.(*fakeRouter)}, memlimit.New(8<<20)
	})
	for range 20 {
		_, err := pb.NewKVClient(conn).RangeStream(t.Context(), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")})
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool { return f.server.responses.Stats().Waiting >= 12 }, time.Minute, time.Millisecond)
	require.LessOrEqual(t, f.server.ResponseBytes(), int64(12<<20))
	require.NoError(t, conn.Close())
	f.awaitMemory("all memory is released", isZero)
}

// A stream has two chunks in memory while it sends the encoding of the first.
func TestRangeStreamsOfLargeValuesFitIntoTheResponseMemory(t *testing.T) {
	const streams, streamBytes, roomBytes, exemptBytes = 40, 3 * (2 << 20), 48 << 20, 4 << 20
	f, _, conn := smallTenant(t, func(c *Config) {
		c.Router, c.Tenancy.Responses = endlessStream{c.Router.(*fakeRouter)}, memlimit.New(roomBytes)
	})
	for range streams {
		_, err := pb.NewKVClient(conn).RangeStream(t.Context(), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")})
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool { return streams-f.server.responses.Stats().Waiting <= (roomBytes+exemptBytes)/streamBytes },
		time.Minute, time.Millisecond)
}

func TestJSONGatewayBuffersCountAgainstTenantMemoryBudget(t *testing.T) {
	f, _, _ := smallTenant(t, func(c *Config) {
		c.Router, c.Tenancy.Responses = longLists{c.Router.(*fakeRouter)}, memlimit.New(8<<20)
	})
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	list := func(limit int64) (int, []byte) {
		req, err := json.Marshal(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), Limit: limit})
		require.NoError(t, err)
		resp, err := client.Post("http://"+f.addr+"/v3/kv/range", "application/json", bytes.NewReader(req))
		require.NoError(t, err)
		defer func() { _ = resp.Body.Close() }()
		body, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		return resp.StatusCode, body
	}
	code, body := list(4)
	require.Equal(t, http.StatusOK, code)
	require.Greater(t, len(body), 1<<20)
	code, body = list(12) // would fit over plain gRPC
	require.Equal(t, http.StatusTooManyRequests, code)
	require.Contains(t, string(body), "response is too large")

	socket, resp, err := websocket.DefaultDialer.Dial("ws://"+f.addr+"/v3/watch", nil)
	require.NoError(t, err)
	_ = resp.Body.Close()
	create := `{"create_request":{"key":"Zm9v"}}` + strings.Repeat(" ", 1<<20)
	for range 20 { // more than the budget in all
		require.NoError(t, socket.WriteMessage(websocket.TextMessage, []byte(create)))
		_, message, err := socket.ReadMessage()
		require.NoError(t, err)
		require.Contains(t, string(message), `"created":true`)
	}
	require.NoError(t, socket.Close())
	f.awaitMemory("all memory is released", isZero)
}

func withConn(ctx context.Context, c *trackedConn) context.Context {
	return peer.NewContext(ctx, &peer.Peer{LocalAddr: trackedAddr{conn: c}})
}

func TestRequestIsChargedForItsDecodedSize(t *testing.T) {
	f, _, conn := smallTenant(t, func(c *Config) { c.add(migrate.NewService(kvdpb.UnimplementedStandbyAdminServer{})) })
	send := func(users int) error {
		req := &kvdpb.StandbyUsersRequest{Users: &kvdpb.AuthState{Users: make([]*kvdpb.AuthUser, users)}}
		_, err := kvdpb.NewStandbyAdminClient(conn).Users(t.Context(), req)
		return err
	}
	require.ErrorContains(t, send(1000), "not implemented")
	require.ErrorIs(t, send(400_000), memlimit.ErrExhausted, "800 KB on the wire")
	_, err := pb.NewKVClient(conn).Txn(t.Context(), &pb.TxnRequest{Compare: make([]*pb.Compare, 400_000)})
	require.ErrorIs(t, err, memlimit.ErrExhausted)
	require.NoError(t, conn.Close())
	f.awaitMemory("everything is released", isZero)
}
