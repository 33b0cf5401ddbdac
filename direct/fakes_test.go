package direct

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/proto/servedby"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testTimeout limits each wait. Only a failing test waits this long.
const testTimeout = 20 * time.Second

// fakeCluster is a fake cluster whose members respond to requests but store nothing.
type fakeCluster struct {
	members []*member

	mu sync.Mutex
	// bounds are the split keys between the shards, and owners holds each shard's owner.
	bounds []string
	owners []uint64
	// took records the ID of the member that received each request, in order.
	took []uint64
}

// member is a fake kvd member.
type member struct {
	pb.UnimplementedKVServer
	w      *fakeCluster
	id     uint64
	url    string
	server *grpc.Server

	mu sync.Mutex
	// stock makes the member behave like etcd, which does not report who executed a request. If
	// garbage is set, the member sends it in place of that report.
	stock   bool
	garbage []byte
	// hold blocks requests until it is closed.
	hold chan struct{}
}

func newFakeCluster(t *testing.T, members int, bounds []string, owners ...uint64) *fakeCluster {
	w := &fakeCluster{bounds: bounds, owners: owners}
	for i := range members {
		m := &member{w: w, id: uint64(i + 1)}
		m.start(t, "127.0.0.1:0")
		w.members = append(w.members, m)
	}
	return w
}

func (m *member) start(t *testing.T, address string) {
	l, err := net.Listen("tcp", address)
	require.NoError(t, err)
	m.url, m.server = "http://"+l.Addr().String(), grpc.NewServer()
	pb.RegisterKVServer(m.server, m)
	served := make(chan struct{})
	server := m.server
	go func() {
		defer close(served)
		_ = server.Serve(l)
	}()
	t.Cleanup(func() {
		server.Stop()
		<-served
	})
}

func (w *fakeCluster) client(t *testing.T) *clientv3.Client {
	var endpoints []string
	for _, m := range w.members {
		endpoints = append(endpoints, m.url)
	}
	cli, err := New(clientv3.Config{
		Endpoints: endpoints, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: 20 * time.Millisecond, Multiplier: 1, MaxDelay: 20 * time.Millisecond}, MinConnectTimeout: time.Second,
		})},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cli.Close()) })
	return cli
}

// setOwner changes the owner of a shard.
func (w *fakeCluster) setOwner(shard int, member uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.owners[shard] = member
}

// taken returns the members that received requests since the last call.
func (w *fakeCluster) taken() []uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	took := w.took
	w.took = nil
	return took
}

// take records a request for the given keys, and reports their owner if the request asks for it
// (see package servedby).
func (m *member) take(ctx context.Context, keys ...string) error {
	m.w.mu.Lock()
	m.w.took = append(m.w.took, m.id)
	told := &kvdpb.ServedBy{GatewayMemberId: m.id}
	for i, key := range keys {
		shard := 0
		for shard < len(m.w.bounds) && key >= m.w.bounds[shard] {
			shard++
		}
		of := &kvdpb.ServedBy{GatewayMemberId: m.id, OwnerMemberId: m.w.owners[shard]}
		if shard > 0 {
			of.Start = []byte(m.w.bounds[shard-1])
		}
		if shard < len(m.w.bounds) {
			of.End = []byte(m.w.bounds[shard])
		}
		if i > 0 && string(of.Start) != string(told.Start) {
			told = &kvdpb.ServedBy{GatewayMemberId: m.id}
			break
		}
		told = of
	}
	m.w.mu.Unlock()
	m.mu.Lock()
	stock, garbage, hold := m.stock, m.garbage, m.hold
	m.mu.Unlock()
	if hold != nil {
		select {
		case <-hold:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	switch {
	case stock || !servedby.Requested(ctx):
	case garbage != nil:
		return grpc.SetTrailer(ctx, metadata.Pairs("kvd-served-by-bin", string(garbage)))
	default:
		servedby.Respond(ctx, told)
	}
	return nil
}

func (m *member) header() *pb.ResponseHeader { return &pb.ResponseHeader{MemberId: m.id} }

func (m *member) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	keys := []string{string(r.Key)}
	if len(r.RangeEnd) > 0 {
		keys = append(keys, string(r.RangeEnd[:len(r.RangeEnd)-1])+string(rune(r.RangeEnd[len(r.RangeEnd)-1]-1)))
	}
	return &pb.RangeResponse{Header: m.header()}, m.take(ctx, keys...)
}

func (m *member) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	return &pb.PutResponse{Header: m.header()}, m.take(ctx, string(r.Key))
}

func (m *member) DeleteRange(ctx context.Context, r *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	return &pb.DeleteRangeResponse{Header: m.header()}, m.take(ctx, string(r.Key))
}

func (m *member) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	var keys []string
	for _, op := range r.Success {
		keys = append(keys, string(op.GetRequestPut().Key))
	}
	return &pb.TxnResponse{Header: m.header()}, m.take(ctx, keys...)
}
