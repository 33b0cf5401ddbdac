package clients

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

func TestGRPCMatchesEtcd(t *testing.T) {
	t.Parallel()
	for name, via := range map[string]route{"direct": {}, "TLS": {secure: true}, "nginx": {nginx: grpcPass}} {
		t.Run(name, func(t *testing.T) {
			compare(t, via, 1, func(s *session) {
				conn := s.connect()
				grpcCalls(s, conn)
				grpcStreams(s, conn)
				grpcAuthentication(s, conn)
			})
		})
	}
}

func (s *session) connect() *grpc.ClientConn {
	creds := insecure.NewCredentials()
	if s.tls != nil {
		config := s.tls.Clone()
		config.NextProtos = []string{"h2", "http/1.1"} // selects kvd's HTTP server
		creds = credentials.NewTLS(config)
	}
	conn, err := grpc.NewClient("passthrough:///"+s.url.Host, grpc.WithTransportCredentials(creds))
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// expect returns a function that requires the given code from a gRPC call, and records its result.
func (s *session) expect(step string, code codes.Code) func(proto.Message, error) {
	return func(resp proto.Message, err error) {
		s.t.Helper()
		assert.Equal(s.t, code, status.Code(err), "%s: %v", step, err)
		if err != nil {
			s.record(step, fmt.Append(nil, err))
			return
		}
		text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(resp)
		require.NoError(s.t, err)
		s.record(step, text)
	}
}

// with returns the context of a call with the given metadata.
func (s *session) with(pairs ...string) context.Context {
	return metadata.AppendToOutgoingContext(testcluster.Context(s.t), pairs...)
}

var (
	a    = []byte("a")
	getA = &pb.RangeRequest{Key: a}
)

func grpcCalls(s *session, conn *grpc.ClientConn) {
	ctx, kv := s.with("hasleader", "true"), pb.NewKVClient(conn)
	s.expect("put", codes.OK)(kv.Put(ctx, &pb.PutRequest{Key: a, Value: a}))
	s.expect("large put", codes.OK)(kv.Put(ctx, &pb.PutRequest{Key: a, Value: make([]byte, 1<<20), PrevKv: true}))
	s.expect("large range", codes.OK)(kv.Range(ctx, getA))
	s.expect("no key", codes.InvalidArgument)(kv.Put(ctx, &pb.PutRequest{}))
	s.expect("unknown lease", codes.NotFound)(kv.Put(ctx, &pb.PutRequest{Key: a, Lease: 404}))
	s.expect("future revision", codes.OutOfRange)(kv.Range(ctx, &pb.RangeRequest{Key: a, Revision: 1e9}))
	s.expect("above --max-request-bytes", codes.InvalidArgument)(kv.Put(ctx, &pb.PutRequest{Key: a, Value: make([]byte, 1600<<10)}))
	s.expect("unknown method", codes.Unimplemented)(nil, conn.Invoke(ctx, "/etcdserverpb.KV/Nothing", getA, &pb.RangeResponse{}))
}

func (s *session) watchA(ctx context.Context, conn *grpc.ClientConn) pb.Watch_WatchClient {
	watch, err := pb.NewWatchClient(conn).Watch(ctx)
	require.NoError(s.t, err)
	require.NoError(s.t, watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: a}}}))
	return watch
}

func grpcStreams(s *session, conn *grpc.ClientConn) {
	ctx, kv, leases := s.with(), pb.NewKVClient(conn), pb.NewLeaseClient(conn)
	watch := s.watchA(ctx, conn)
	s.expect("watch", codes.OK)(watch.Recv())
	s.expect("grant", codes.OK)(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1, TTL: 600}))
	s.expect("put with a lease", codes.OK)(kv.Put(ctx, &pb.PutRequest{Key: a, Value: make([]byte, 300<<10), Lease: 1}))
	s.expect("put event", codes.OK)(watch.Recv())

	keepAlive, err := leases.LeaseKeepAlive(ctx)
	require.NoError(s.t, err)
	for _, id := range []int64{1, 404} {
		require.NoError(s.t, keepAlive.Send(&pb.LeaseKeepAliveRequest{ID: id}))
		s.expect("keep-alive", codes.OK)(keepAlive.Recv())
	}
	require.NoError(s.t, keepAlive.CloseSend())
	s.expect("end of the keep-alives", codes.Unknown)(keepAlive.Recv()) // io.EOF

	require.NoError(s.t, watch.CloseSend())
	s.expect("revoke", codes.OK)(leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 1}))
	s.expect("delete event after a half-close", codes.OK)(watch.Recv())
}

func grpcAuthentication(s *session, conn *grpc.ClientConn) {
	ctx, kv, auth := s.with(), pb.NewKVClient(conn), pb.NewAuthClient(conn)
	testcluster.EnableAuth(s.t, testcluster.Client(s.t, s.cluster), "p",
		testcluster.User{Name: "alice", Password: "p", Role: "app", ReadWrite: [2]string{"a", ""}})
	s.expect("wrong password", codes.InvalidArgument)(auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: "alice", Password: "wrong"}))
	login, err := auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: "alice", Password: "p"})
	s.expect("login", codes.OK)(login, err)
	if s.tls == nil { // the error differs for a client with a certificate
		s.expect("no token", codes.InvalidArgument)(kv.Range(ctx, getA))
		s.expect("watch without a token", codes.OK)(s.watchA(ctx, conn).Recv())
	}
	for _, key := range []string{"token", "authorization"} {
		ctx := s.with(key, login.GetToken())
		s.expect(key+": allowed key", codes.OK)(kv.Range(ctx, getA))
		s.expect(key+": forbidden key", codes.PermissionDenied)(kv.Range(ctx, &pb.RangeRequest{Key: []byte("b")}))
		s.expect(key+": invalid token", codes.Unauthenticated)(kv.Range(s.with(key, "invalid"), getA))
		s.expect(key+": watch", codes.OK)(s.watchA(ctx, conn).Recv())
	}
}
