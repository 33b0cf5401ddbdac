package api

import (
	"context"
	"fmt"
	"net"
	"runtime/debug"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/router"
)

// longLists is a router that responds to a range request with as many 256 KiB values as the
// request's Limit.
type longLists struct{ *fakeRouter }

func (l longLists) Do(ctx context.Context, req proto.Message, raw []byte) (router.Response, error) {
	r, ok := req.(*pb.RangeRequest)
	if !ok {
		return l.fakeRouter.Do(ctx, req, raw)
	}
	reading, m := memlimit.Read(ctx), &pb.RangeResponse{}
	for i := range r.Limit {
		kv := &mvccpb.KeyValue{Key: fmt.Append(nil, i), Value: make([]byte, 256<<10)}
		if err := reading.Add(len(kv.Key), len(kv.Value)); err != nil {
			reading.GiveUp()
			return router.Response{}, err
		}
		m.Kvs = append(m.Kvs, kv)
	}
	return router.Response{Message: m, Revision: 1}, nil
}

func TestLargeResponsesShareMemoryBudget(t *testing.T) {
	f := newFixture(t, func(c *Config) {
		c.Router, c.Tenancy.Responses = longLists{c.Router.(*fakeRouter)}, memlimit.New(8<<20)
	})
	list := func(n int64) (int, error) {
		r, err := f.client.Get(t.Context(), "a", clientv3.WithPrefix(), clientv3.WithLimit(n))
		if err != nil {
			return 0, err
		}
		return len(r.Kvs), nil
	}
	var wg sync.WaitGroup
	for i := range int64(16) {
		wg.Go(func() {
			n, err := list(i + 10)
			if err != nil || n != int(i+10) {
				t.Errorf("list of %d: %d, %v", i+10, n, err)
			}
		})
	}
	wg.Wait()
	_, err := list(40)
	require.Equal(t, codes.ResourceExhausted, status.Code(err), "%v", err)
	require.ErrorContains(t, err, "response is too large")
	n, err := list(30)
	require.NoError(t, err)
	require.Equal(t, 30, n)
	require.Eventually(t, func() bool { return f.server.ResponseBytes() == 0 }, time.Minute, time.Millisecond, "a sent response holds no memory")
}

// The server must release the memory of an unsent response itself, because gRPC does not free the
// data that is queued on a broken connection.
func TestBrokenConnectionReleasesResponseMemory(t *testing.T) {
	f := newFixture(t, func(c *Config) { c.Router = longLists{c.Router.(*fakeRouter)} })
	dialed := make(chan net.Conn, 1)
	conn, err := grpc.NewClient("passthrough:///kvd", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			c, err := net.Dial("tcp", f.server.cfg.addr().String())
			select {
			case dialed <- c:
			default:
			}
			return c, err
		}))
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, pb.KV_Range_FullMethodName)
	require.NoError(t, err)
	require.NoError(t, stream.SendMsg(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), Limit: 20}))
	_, err = stream.Header()
	require.NoError(t, err)
	require.Greater(t, f.server.ResponseBytes(), int64(5<<20), "the client has not read the response")

	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	require.NoError(t, (<-dialed).Close())
	require.Eventually(t, func() bool { return f.server.ResponseBytes() == 0 }, 30*time.Second, time.Millisecond)
}
