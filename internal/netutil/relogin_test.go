package netutil

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// server is a fake etcd. With authentication enabled, clients with a token may read the key "open".
// All other clients count as a certificate's user, which has no permissions.
type server struct {
	etcdserverpb.UnimplementedKVServer
	etcdserverpb.UnimplementedAuthServer
	on     atomic.Bool
	logins atomic.Int64
}

func (s *server) Authenticate(context.Context, *etcdserverpb.AuthenticateRequest) (*etcdserverpb.AuthenticateResponse, error) {
	if !s.on.Load() {
		return nil, rpctypes.ErrGRPCAuthNotEnabled
	}
	s.logins.Add(1)
	return &etcdserverpb.AuthenticateResponse{Token: "token"}, nil
}

func (s *server) Range(ctx context.Context, req *etcdserverpb.RangeRequest) (*etcdserverpb.RangeResponse, error) {
	tokens := metadata.ValueFromIncomingContext(ctx, rpctypes.TokenFieldNameGRPC)
	switch {
	case s.on.Load() && len(tokens) == 0 || string(req.Key) == "nobody":
		return nil, rpctypes.ErrGRPCUserNotFound
	case s.on.Load() && string(req.Key) != "open":
		return nil, rpctypes.ErrGRPCPermissionDenied
	}
	return &etcdserverpb.RangeResponse{Header: &etcdserverpb.ResponseHeader{}}, nil
}

func TestClientLogsInAfterAuthIsEnabled(t *testing.T) {
	s, port := new(server), grpc.NewServer()
	etcdserverpb.RegisterKVServer(port, s)
	etcdserverpb.RegisterAuthServer(port, s)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	go func() { _ = port.Serve(listener) }()
	defer port.Stop()

	config := clientv3.Config{Endpoints: []string{listener.Addr().String()}, Username: "root", Password: "secret", Logger: zap.NewNop()}
	UseRelogin(&config)
	client, err := clientv3.New(config)
	require.NoError(t, err)
	defer client.Close()
	_, err = client.Get(t.Context(), "open")
	require.NoError(t, err)
	for range 2 {
		_, err = client.Get(t.Context(), "nobody")
		require.ErrorIs(t, err, rpctypes.ErrUserNotFound, "authentication is off")
	}
	s.on.Store(true)
	_, err = client.Get(t.Context(), "open")
	require.NoError(t, err)
	require.EqualValues(t, 1, s.logins.Load())
	_, err = client.Get(t.Context(), "closed")
	require.ErrorIs(t, err, rpctypes.ErrPermissionDenied, "a permission that is missing is no reason to log in")
	require.EqualValues(t, 1, s.logins.Load())

	plain := clientv3.Config{Endpoints: config.Endpoints, Logger: zap.NewNop()}
	UseRelogin(&plain)
	require.Empty(t, plain.DialOptions)
}
