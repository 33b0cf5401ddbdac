package api

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/memlimit"
)

// startWithPlainHTTP2 starts a server whose HTTP server accepts HTTP/2 without TLS, as a tenant's
// does.
func startWithPlainHTTP2(s *Server) error {
	s.httpServer.Protocols = &http.Protocols{}
	s.httpServer.Protocols.SetHTTP1(true)
	s.httpServer.Protocols.SetUnencryptedHTTP2(true)
	return s.Start()
}

// proxiedTenant is like smallTenant, for sharedConnection.
func proxiedTenant(t *testing.T, edit func(*Config)) (*fixture, *memlimit.Budget) {
	budget := memlimit.NewPools(256 << 20).Open()
	return newFixtureStartedBy(t, func(c *Config) {
		withMemory(c, budget)
		c.Gateway = true
		edit(c)
	}, startWithPlainHTTP2), budget
}

// sharedConnection returns a client that sends all requests to the HTTP server over one HTTP/2
// connection, as a reverse proxy does.
func (f *fixture) sharedConnection() *http.ClientConn {
	transport := &http.Transport{Protocols: &http.Protocols{}, DialContext: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		f.server.Take(far, false)
		return near, nil
	}}
	transport.Protocols.SetUnencryptedHTTP2(true)
	conn, err := transport.NewClientConn(f.t.Context(), "http", "tenant:80")
	require.NoError(f.t, err)
	f.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// postOver sends a request, and reads the whole response.
func postOver(ctx context.Context, conn *http.ClientConn, path string, header http.Header, body io.Reader) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://tenant"+path, body)
	if err != nil {
		return nil, err
	}
	req.Header = header
	resp, err := conn.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return resp, err
}

func grpcFrame(t *testing.T, m proto.Message) []byte {
	encoded, err := proto.Marshal(m)
	require.NoError(t, err)
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(encoded))), encoded...)
}

func TestWaitingPutsDoNotBlockASharedConnection(t *testing.T) {
	const puts, minWaiting = 100, 40
	put := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 384<<10)}
	text, err := json.Marshal(put)
	require.NoError(t, err)
	for name, c := range map[string]struct {
		path, contentType, status string
		body                      []byte
		reader                    func([]byte) io.Reader
	}{
		"gRPC": {pb.KV_Put_FullMethodName, "application/grpc", "0", grpcFrame(t, put), chunked},
		"JSON": {"/v3/kv/put", "application/json", "", text, sized},
	} {
		t.Run(name, func(t *testing.T) {
			release := make(chan struct{})
			f, budget := proxiedTenant(t, func(c *Config) { c.Router = heldPuts{c.Router.(*fakeRouter), release} })
			finish := sync.OnceFunc(func() { close(release) })
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			conn := f.sharedConnection()
			var clients sync.WaitGroup
			defer clients.Wait()
			defer finish()
			for range puts {
				clients.Go(func() {
					resp, err := postOver(ctx, conn, c.path, http.Header{"Content-Type": {c.contentType}}, c.reader(c.body))
					if assert.NoError(t, err) {
						assert.Equal(t, http.StatusOK, resp.StatusCode)
						assert.Equal(t, c.status, resp.Trailer.Get("Grpc-Status"), resp.Trailer.Get("Grpc-Message"))
					}
				})
			}
			require.Eventually(t, func() bool {
				return budget.Requests.Stats().Waiting >= minWaiting && budget.Sessions.Bytes() >= puts*streamBytes+minWaiting*(tenantWindow+handlerReadAhead)
			}, time.Minute, time.Millisecond, "the buffers of waiting calls are charged")
			finish()
			clients.Wait()
			require.NoError(t, conn.Close())
			f.awaitMemory("all memory is released", isZero)
		})
	}
}

// net/http documents a limit of 4 MiB for a connection's window. This test fails if it enforces
// that limit.
func TestUnreadStreamsDoNotBlockASharedConnection(t *testing.T) {
	const streams = 6
	f := newFixtureStartedBy(t, nil, func(s *Server) error {
		s.httpServer.Handler = http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/unread" {
				<-r.Context().Done()
				return
			}
			_, _ = io.Copy(io.Discard, r.Body)
		})
		return startWithPlainHTTP2(s)
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	conn := f.sharedConnection()
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	for range streams {
		body, feed := io.Pipe()
		context.AfterFunc(ctx, func() { _ = feed.Close() })
		clients.Go(func() { _, _ = postOver(ctx, conn, "/unread", http.Header{}, body) })
		// The client reads the second write only after it has sent the first.
		for _, size := range []int{streamWindow, 1} {
			_, err := feed.Write(make([]byte, size))
			require.NoError(t, err)
		}
	}
	_, err := postOver(ctx, conn, "/read", http.Header{}, strings.NewReader("body"))
	require.NoError(t, err)
}

// heldWrites closes arrived at the only write, and holds that write until release is closed.
type heldWrites struct {
	noGuard
	arrived, release chan struct{}
}

func (g heldWrites) Change() error {
	close(g.arrived)
	<-g.release
	return nil
}

func TestHeadersOfAGRPCCallOverHTTPAreChargedOnce(t *testing.T) {
	const headerSize = 512 << 10
	release := make(chan struct{})
	arrived := make(chan struct{})
	f, budget := proxiedTenant(t, func(c *Config) { c.Guard = heldWrites{arrived: arrived, release: release} })
	conn, body := f.sharedConnection(), grpcFrame(t, &pb.PutRequest{Key: []byte("k")})
	var client sync.WaitGroup
	defer client.Wait()
	defer close(release)
	client.Go(func() {
		header := http.Header{"Content-Type": {"application/grpc"}, "Padding": {strings.Repeat("a", headerSize)}}
		_, err := postOver(t.Context(), conn, pb.KV_Put_FullMethodName, header, bytes.NewReader(body))
		assert.NoError(t, err)
	})
	<-arrived
	require.InDelta(t, headerSize, budget.Sessions.Bytes(), headerSize/2)
}
