package clitest

import (
	"crypto/tls"
	"net"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// UnreachableEndpoint is an endpoint on which no member listens.
const UnreachableEndpoint = "127.0.0.1:1"

// ServeTLS starts a server with a self-signed certificate for host. It returns the server's address
// and certificate.
func ServeTLS(t *testing.T, host string, clients tls.ClientAuthType) (address, certificate string) {
	t.Helper()
	dir := t.TempDir()
	info, err := transport.SelfCert(zap.NewNop(), dir, []string{host + ":0"}, 1)
	require.NoError(t, err)
	config, err := info.ServerConfig()
	require.NoError(t, err)
	config.ClientAuth = clients
	return Serve(t, &ShardAdmin{Shards: TwoShards()}, grpc.Creds(credentials.NewTLS(config))), filepath.Join(dir, "cert.pem")
}

// Serve starts a gRPC server with the given ShardAdmin service, and returns its address.
func Serve(t *testing.T, admin kvdpb.ShardAdminServer, options ...grpc.ServerOption) string {
	t.Helper()
	return ServeAlso(t, admin, func(*grpc.Server) {}, options...)
}

// ServeAlso is like Serve, but calls more to register additional services.
func ServeAlso(t *testing.T, admin kvdpb.ShardAdminServer, more func(*grpc.Server), options ...grpc.ServerOption) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer(options...)
	if admin != nil {
		kvdpb.RegisterShardAdminServer(server, admin)
	}
	more(server)
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = server.Serve(listener) // Serve returns when Stop is called
	}()
	t.Cleanup(func() {
		server.Stop()
		<-done
	})
	return listener.Addr().String()
}
