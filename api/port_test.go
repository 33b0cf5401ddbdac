package api

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/testutil"
)

func closedListener(t testing.TB) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	return l
}

// certificate returns a self-signed certificate for loopback, and a pool that trusts it.
func certificate(t testing.TB, name string) (tls.Certificate, *x509.CertPool) {
	c := testutil.NewCA(t, name, "127.0.0.1")
	return c.Certificate, c.Pool
}

func TestTLSPortServesGRPCAndHTTPWithAnyALPN(t *testing.T) {
	serverCert, serverPool := certificate(t, "server")
	clientCert, clientPool := certificate(t, "client")
	f := newFixture(t, func(c *Config) {
		c.Ports[0].Secure = true
		c.TLS = &tls.Config{Certificates: []tls.Certificate{serverCert}, ClientAuth: tls.RequireAndVerifyClientCert,
			ClientCAs: clientPool, MinVersion: tls.VersionTLS12}
	})
	secure := func() *tls.Config {
		return &tls.Config{RootCAs: serverPool, Certificates: []tls.Certificate{clientCert}}
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{"https://" + f.addr}, TLS: secure(), Logger: zap.NewNop(), DialTimeout: time.Minute})
	require.NoError(t, err)
	defer client.Close()
	_, err = client.Put(context.Background(), "k", "v")
	require.NoError(t, err)

	// Test clients that offer both HTTP/2 and HTTP/1.1 in ALPN: browsers, curl, and some gRPC
	// clients and reverse proxies.
	both := secure()
	both.NextProtos = []string{"h2", "http/1.1"}
	browser := &http.Client{Transport: &http.Transport{TLSClientConfig: both.Clone(), ForceAttemptHTTP2: true}}
	defer browser.CloseIdleConnections()
	resp, err := browser.Get("https://" + f.addr + "/version")
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	require.Equal(t, 2, resp.ProtoMajor)
	require.Equal(t, 200, resp.StatusCode)
	proxy, err := clientv3.New(clientv3.Config{Endpoints: []string{"https://" + f.addr}, TLS: both, Logger: zap.NewNop(), DialTimeout: time.Minute})
	require.NoError(t, err)
	defer proxy.Close()
	f.openWatch()
	events := proxy.Watch(context.Background(), "w", clientv3.WithCreatedNotify())
	require.True(t, (<-events).Created)
	_, err = proxy.Put(context.Background(), "k", "v")
	require.NoError(t, err)
	_, err = proxy.Put(context.Background(), "k", string(make([]byte, 3<<20)))
	require.Equal(t, codes.ResourceExhausted, status.Code(err), "the limits are the same")

	// Other clients offer only HTTP/1.1, and old tools do not use ALPN at all.
	for _, protos := range [][]string{{"http/1.1"}, nil} {
		config := secure()
		config.NextProtos = protos
		conn, err := tls.Dial("tcp", f.addr, config)
		require.NoError(t, err)
		_, err = fmt.Fprintf(conn, "GET /version HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
		require.NoError(t, err)
		answer, err := io.ReadAll(conn)
		require.NoError(t, err)
		require.Contains(t, string(answer), "200 OK", "%v", protos)
		require.NoError(t, conn.Close())
	}
	// Without ALPN, gRPC is recognized by the connection's first bytes.
	raw, err := grpc.NewClient("passthrough:///x", grpc.WithTransportCredentials(noALPN{secure()}),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "tcp", f.addr)
		}))
	require.NoError(t, err)
	defer raw.Close()
	_, err = pb.NewKVClient(raw).Range(context.Background(), &pb.RangeRequest{Key: []byte("k")})
	require.NoError(t, err)

	// A client without a certificate is rejected.
	stranger := secure()
	stranger.Certificates = nil
	conn, err := tls.Dial("tcp", f.addr, stranger)
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
		require.NoError(t, conn.Close())
	}
	require.Error(t, err)
	_, err = http.Get("http://" + f.addr + "/version")
	require.Error(t, err)
	http.DefaultClient.CloseIdleConnections()
}

// noALPN is gRPC client credentials whose TLS handshake offers no ALPN protocols.
type noALPN struct{ config *tls.Config }

func (c noALPN) ClientHandshake(ctx context.Context, _ string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	config := c.config.Clone()
	config.ServerName = "127.0.0.1"
	conn := tls.Client(raw, config)
	return conn, credentials.TLSInfo{}, conn.HandshakeContext(ctx)
}

func (c noALPN) ServerHandshake(net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, net.ErrClosed
}
func (c noALPN) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}
func (c noALPN) Clone() credentials.TransportCredentials { return c }
func (c noALPN) OverrideServerName(string) error         { return nil }

// Stop also waits for gRPC calls that arrived through the HTTP server.
func TestStopWaitsForGRPCCallsOnHTTPServer(t *testing.T) {
	cert, pool := certificate(t, "server")
	f := newFixture(t, func(c *Config) {
		c.Ports[0].Secure, c.TLS = true, &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
	})
	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{"https://" + f.addr}, Logger: zap.NewNop(), DialTimeout: time.Minute,
		TLS: &tls.Config{RootCAs: pool, NextProtos: []string{"h2", "http/1.1"}},
	})
	require.NoError(t, err)
	defer client.Close()
	block := make(chan struct{})
	f.router.mu.Lock()
	f.router.block = block
	f.router.mu.Unlock()
	put := make(chan error)
	go func() {
		_, err := client.Put(context.Background(), "k", "v")
		put <- err
	}()
	require.Eventually(t, func() bool { return f.server.stats.kv[statPut].begun.Load() == 1 }, time.Minute, time.Millisecond)
	stopped := make(chan struct{})
	go func() {
		f.server.Stop(time.Minute)
		close(stopped)
	}()
	require.Eventually(t, func() bool {
		open := f.server.web.running.TryRLock()
		if open {
			f.server.web.running.RUnlock()
		}
		return !open
	}, time.Minute, time.Millisecond, "new calls are refused")
	close(block)
	require.NoError(t, <-put)
	<-stopped
}

// One port can accept both TLS and plaintext connections.
func TestPortAcceptsTLSAndPlaintext(t *testing.T) {
	cert, pool := certificate(t, "server")
	f := newFixture(t, func(c *Config) {
		c.Ports[0].Secure, c.Ports[0].Plain = true, true
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
	})
	browser := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}}}
	defer browser.CloseIdleConnections()
	for _, scheme := range []string{"http", "https"} {
		resp, err := browser.Get(scheme + "://" + f.addr + "/version")
		require.NoError(t, err, scheme)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, 200, resp.StatusCode, scheme)
		config := clientv3.Config{Endpoints: []string{scheme + "://" + f.addr}, Logger: zap.NewNop(), DialTimeout: time.Minute}
		if scheme == "https" {
			config.TLS = &tls.Config{RootCAs: pool}
		}
		client, err := clientv3.New(config)
		require.NoError(t, err)
		_, err = client.Put(context.Background(), "k", "v")
		require.NoError(t, err, scheme)
		require.NoError(t, client.Close())
	}
}

func TestGRPCHTTPAndMetricsCanUseSeparatePorts(t *testing.T) {
	grpcOnly, httpOnly, metrics := closedListener(t), closedListener(t), closedListener(t)
	f := newFixture(t, func(c *Config) {
		_ = c.Ports[0].Close()
		c.Ports = []Port{{Listener: grpcOnly, GRPC: true}, {Listener: httpOnly, HTTP: true}, {Listener: metrics, Metrics: true}}
	})
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{grpcOnly.Addr().String()}, Logger: zap.NewNop()})
	require.NoError(t, err)
	defer client.Close()
	_, err = client.Put(context.Background(), "k", "v")
	require.NoError(t, err)
	page := func(l net.Listener, path string) int {
		resp, err := http.Get("http://" + l.Addr().String() + path)
		if err != nil {
			return 0
		}
		require.NoError(t, resp.Body.Close())
		return resp.StatusCode
	}
	defer http.DefaultClient.CloseIdleConnections()
	require.Equal(t, 200, page(httpOnly, "/version"))
	require.Equal(t, 200, page(metrics, "/metrics"))
	require.Equal(t, 200, page(metrics, "/health"))
	require.Equal(t, 404, page(metrics, "/version"))
	require.Zero(t, page(grpcOnly, "/version"))
	require.NotNil(t, f.server)
}

// Idle connections and garbage input affect neither other clients nor a shutdown.
func TestIdleOrGarbageConnectionsBlockNeitherClientsNorStop(t *testing.T) {
	f := newFixture(t, nil)
	silent, err := net.Dial("tcp", f.addr)
	require.NoError(t, err)
	defer silent.Close()
	for _, garbage := range []string{"PRI * HTTP/1.9\r\n\r\n", "\x16\x03\x01\x00", "PRI", "\x00\x00\x00\x00\x00\x00"} {
		conn, err := net.Dial("tcp", f.addr)
		require.NoError(t, err)
		_, err = conn.Write([]byte(garbage))
		require.NoError(t, err)
		require.NoError(t, conn.(*net.TCPConn).CloseWrite())
		_, err = io.ReadAll(conn)
		_ = err // an answer or a reset, either will do
		require.NoError(t, conn.Close())
	}
	_, err = f.client.Put(context.Background(), "k", "v")
	require.NoError(t, err)
	f.server.Stop(time.Second)
	_, err = silent.Read(make([]byte, 1))
	require.Error(t, err)
}
