package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestRequestFloodsUseBoundedMemory has clients send many requests to one member and read few
// responses. The member must use a bounded amount of memory for each such client, and must still
// serve other clients.
func TestRequestFloodsUseBoundedMemory(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Args: []string{"--enable-pprof"}})
	m, other := c.Members[0], testcluster.Client(t, c)
	served := func(t *testing.T) {
		t.Helper()
		if _, err := other.Put(testcluster.Context(t), "other", "v"); err != nil {
			t.Errorf("another client: %v", err)
		}
	}
	t.Run("Watches", func(t *testing.T) { testWatchMemory(t, c, m, served) })
	t.Run("KeepAlives", func(t *testing.T) { testKeepAliveFlood(t, c, m, served) })
	t.Run("HalfClosedStreams", func(t *testing.T) { testHalfClosed(t, c, m, served) })
	t.Run("Metadata", func(t *testing.T) { testBigMetadata(t, c, served) })
}

// heap returns the size of a member's heap after garbage collection.
func heap(t *testing.T, m *cluster.Member) float64 {
	t.Helper()
	require.NoError(t, probe.CollectGarbage(testcluster.Context(t), m))
	return testcluster.Metric(t, "go_memstats_heap_alloc_bytes", m)
}

// watchBytes bounds the heap that a single-key watch uses on a member. The goal is 2 KiB.
const watchBytes = 2 << 10

func testWatchMemory(t *testing.T, c *cluster.Cluster, m *cluster.Member, served func(*testing.T)) {
	const watches = 20000
	cli := testcluster.Client(t, c)
	before := heap(t, m)
	w := openRaw(t, cli)
	began := time.Now()
	go func() {
		for i := range watches {
			w.create(&pb.WatchCreateRequest{Key: fmt.Appendf(nil, "/registry/pods/namespace-%03d/pod-%05d", i%100, i)})
		}
	}()
	for i := range watches {
		if resp := w.next(); !resp.Created || resp.Canceled {
			t.Fatalf("watch %d: %v", i, resp)
		}
	}
	took := time.Since(began)
	served(t)
	each := (heap(t, m) - before) / watches
	t.Logf("%d watches on one connection within %v, %.0f bytes of heap each", watches, took.Round(time.Millisecond), each)
	if each > watchBytes {
		t.Errorf("a watch takes %.0f bytes, more than %d", each, watchBytes)
	}
	require.NoError(t, cli.Close())
	waitUntil(t, "the end of the watches of a client that went", func() (bool, error) {
		return heap(t, m)-before < watches*watchBytes/10, nil
	})
}

// testKeepAliveFlood sends many keep-alives and never reads a response.
func testKeepAliveFlood(t *testing.T, c *cluster.Cluster, m *cluster.Member, served func(*testing.T)) {
	cli := testcluster.Client(t, c)
	before := heap(t, m)
	stream, err := pb.NewLeaseClient(cli.ActiveConnection()).LeaseKeepAlive(t.Context())
	require.NoError(t, err)
	stuck := make(chan struct{})
	go func() {
		defer close(stuck)
		for range 1 << 20 {
			if stream.Send(&pb.LeaseKeepAliveRequest{ID: 0x1234567}) != nil {
				return
			}
		}
	}()
	select {
	case <-stuck:
		// All requests were sent, so each was either processed or is in the connection's flow
		// control windows.
	case <-time.After(2 * time.Second):
	}
	served(t)
	if grown := heap(t, m) - before; grown > 32<<20 {
		t.Errorf("a flood of keep-alives takes %.0f MiB", grown/(1<<20))
	}
	require.NoError(t, cli.Close())
	<-stuck
}

// testHalfClosed opens streams, closes their sending side, and abandons them.
func testHalfClosed(t *testing.T, c *cluster.Cluster, m *cluster.Member, served func(*testing.T)) {
	goroutines := func() float64 {
		n, err := probe.Metric(testcluster.Context(t), "go_goroutines", m)
		require.NoError(t, err)
		return n
	}
	before := goroutines()
	cli := testcluster.Client(t, c)
	const streams = 200
	for range streams {
		w, err := pb.NewWatchClient(cli.ActiveConnection()).Watch(t.Context())
		require.NoError(t, err)
		create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("half")}}
		require.NoError(t, w.Send(&pb.WatchRequest{RequestUnion: create}))
		require.NoError(t, w.CloseSend())
		if r, err := w.Recv(); err != nil || !r.Created {
			t.Fatalf("a stream that is half closed: %v, %v", r, err)
		}
	}
	served(t)
	require.NoError(t, cli.Close())
	waitUntil(t, "the end of half closed streams", func() (bool, error) { return goroutines() < before+streams/4, nil })
}

// testBigMetadata sends requests with very large gRPC metadata. The member may reject them, but
// must keep serving other clients.
func testBigMetadata(t *testing.T, c *cluster.Cluster, served func(*testing.T)) {
	cli := testcluster.Client(t, c)
	for _, size := range []int{64 << 10, 32 << 20} {
		ctx := metadata.AppendToOutgoingContext(testcluster.Context(t), "token", strings.Repeat("x", size))
		_, err := pb.NewKVClient(cli.ActiveConnection()).Range(clientv3.WithRequireLeader(ctx), &pb.RangeRequest{Key: []byte("k")})
		switch code := status.Code(err); code {
		case codes.OK, codes.Internal, codes.ResourceExhausted, codes.Unavailable, codes.Unauthenticated, codes.InvalidArgument:
		default:
			t.Errorf("%d bytes of metadata: %v", size, err)
		}
		served(t)
	}
}
