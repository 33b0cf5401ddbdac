package proxy

import (
	"context"
	"crypto/tls"
	"math"
	"net"
	"net/http"
	"regexp"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvd-io/kvd/internal/clientport"
)

// etcdJSON matches the paths of etcd's JSON API. kvd's own paths are forwarded as HTTP, because the
// member protects them from requests of other origins.
var etcdJSON = regexp.MustCompile(`^/v3(beta)?/(kv|watch|lease|lock|election|auth|cluster|maintenance)(/|$)`)

// openGateway connects the JSON gateway to the proxy's gRPC server, until Close.
func (p *Proxy) openGateway(cfg *Config) error {
	pipe := bufconn.Listen(32 << 10)
	conn, err := grpc.NewClient("passthrough:///gateway", grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return pipe.DialContext(ctx) }),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		return err
	}
	p.running.Go(func() {
		_ = p.calls.Serve(pipe) // it ends only with Close
		_ = conn.Close()
	})
	p.gateway, err = cfg.Gateway(conn, cfg.MaxRequestBytes+overhead)
	return err
}

// serveJSON serves a JSON or WebSocket request as a gRPC call, so that it follows a cutover too.
func (p *Proxy) serveJSON(w http.ResponseWriter, r *http.Request) {
	r.URL.Path = strings.Replace(r.URL.Path, "/v3beta/", "/v3/", 1)
	r.TLS, _ = r.Context().Value(tlsKey{}).(*tls.ConnectionState)
	if r.Header.Get("Origin") != "" {
		p.routing.Load().side.addCORS(w.Header(), r)
	}
	p.gateway.ServeHTTP(w, r)
}

// addCORS adds the headers with which the cluster's --cors lets a web page read the response. If
// the cluster does not respond, the page may not read it.
func (s *side) addCORS(to http.Header, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), checkTimeout)
	defer cancel()
	preflight := &http.Request{Method: http.MethodOptions, URL: new(*s.pageURL()), Header: http.Header{"Origin": r.Header["Origin"]}}
	preflight.URL.Path = r.URL.Path
	resp, err := s.web.RoundTrip(preflight.WithContext(ctx))
	if err != nil {
		s.page.Add(1)
		return
	}
	defer resp.Body.Close()
	for name, values := range resp.Header {
		if strings.HasPrefix(name, "Access-Control-") {
			to[name] = values
		}
	}
}

type tlsKey struct{}

// withTLS stores a connection's TLS state in its context. net/http cannot detect TLS itself,
// because the client port wraps each connection.
func withTLS(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, tlsKey{}, clientport.State(conn))
}
