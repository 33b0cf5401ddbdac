package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/reqctx"
)

// Config configures a Proxy.
type Config struct {
	// From is the cluster that clients have been using.
	From Side
	// To is the destination of the migration. If it has no endpoints, the proxy always forwards to
	// From.
	To Side
	// MaxRequestBytes is how large a request may be.
	MaxRequestBytes int
	// Gateway returns the handler that translates JSON and WebSocket requests into calls on conn.
	Gateway func(conn *grpc.ClientConn, maxMessage int) (http.Handler, error)
	Logger  *zap.Logger
}

// Listener is a port that clients use.
type Listener struct {
	net.Listener
	// TLS is nil for plain text.
	TLS *tls.Config
}

// Proxy forwards client requests to the cluster that currently serves them.
type Proxy struct {
	log      *zap.Logger
	from, to *side
	routing  atomic.Pointer[routing]
	// looked records the last check that found the active cluster unfenced, that is, accepting
	// writes. looking is a semaphore that serializes these checks.
	looked  atomic.Pointer[looked]
	looking chan struct{}
	// pausedSince is when requests began to wait, in nanoseconds since 1970.
	pausedSince atomic.Int64
	began       time.Time

	calls   *grpc.Server
	web     *http.Server
	clients clients
	// gateway serves JSON clients by calling the gRPC server.
	gateway http.Handler
	// ctx is canceled by Close.
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// New returns a proxy that has no listeners yet. If a destination is configured, the proxy holds
// back requests until it has determined which of the two clusters is active.
func New(cfg Config) (*Proxy, error) {
	if len(cfg.From.Endpoints) == 0 {
		return nil, errors.New("no endpoint to forward to")
	}
	p := &Proxy{log: cfg.Logger, began: time.Now(), looking: make(chan struct{}, 1)}
	if p.log == nil {
		p.log = zap.NewNop()
	}
	p.clients.seen = map[clientKey]*client{}
	var err error
	if p.from, err = connect("from", cfg.From); err != nil {
		return nil, err
	}
	if len(cfg.To.Endpoints) > 0 {
		if p.to, err = connect("to", cfg.To); err != nil {
			p.from.close()
			return nil, err
		}
	}
	p.pausedSince.Store(p.began.UnixNano())
	// If a destination is configured, hold back requests until the proxy knows which cluster is
	// active. Without a destination, forward them immediately.
	p.routing.Store(&routing{side: p.from, paused: p.to != nil, over: make(chan struct{})})
	p.calls = grpc.NewServer(
		grpc.ForceServerCodecV2(source.RawFrames{}), grpc.UnknownServiceHandler(p.handle),
		grpc.MaxRecvMsgSize(cfg.MaxRequestBytes+overhead), grpc.MaxSendMsgSize(math.MaxInt32), grpc.Creds(clientport.Credentials{}),
		// Accept frequent keepalive pings, and detect dead clients.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 2 * time.Minute, Timeout: 20 * time.Second}),
	)
	p.web = &http.Server{Handler: http.HandlerFunc(p.page), ReadHeaderTimeout: 20 * time.Second, ErrorLog: zap.NewStdLog(p.log), ConnContext: withTLS}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	if err := p.openGateway(&cfg); err != nil {
		p.Close()
		return nil, err
	}
	if p.to != nil {
		p.running.Go(func() { p.turn(p.ctx) })
		p.running.Go(func() { p.announce(p.ctx) })
	}
	return p, nil
}

// overhead is how much a gRPC message may exceed --max-request-bytes in etcd.
const overhead = 512 << 10

// Serve serves the clients of one port until Close.
func (p *Proxy) Serve(l Listener) error {
	calls, pages := clientport.NewConns(l.Addr()), clientport.NewConns(l.Addr())
	port := clientport.New(clientport.Config{Listener: l, TLS: l.TLS, GRPC: calls, HTTP: pages, Logger: p.log})
	ended := make(chan error, 3)
	go func() { ended <- p.calls.Serve(calls) }()
	go func() { ended <- p.web.Serve(pages) }()
	go func() { ended <- port.Serve() }()
	stop := context.AfterFunc(p.ctx, func() { _ = port.Close() })
	defer stop()
	var first error
	for range 3 {
		err := <-ended
		if first == nil && err != nil && p.ctx.Err() == nil {
			first = fmt.Errorf("serving clients: %w", err)
		}
		_, _, _ = port.Close(), calls.Close(), pages.Close()
	}
	return first
}

// Close ends all streams and waits for the proxy's goroutines.
func (p *Proxy) Close() {
	p.cancel()
	_ = p.web.Close() // the proxy is shutting down anyway
	p.calls.Stop()
	p.running.Wait()
	p.from.close()
	p.to.close()
}

// handle forwards one call.
func (p *Proxy) handle(_ any, stream grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(stream)
	ctx := stream.Context()
	incoming, _ := metadata.FromIncomingContext(ctx)
	client := p.clients.of(ctx, incoming)
	done := client.begin(method)
	defer done()
	ctx = metadata.NewOutgoingContext(ctx, outgoing(incoming))
	if p.to != nil {
		// The proxy itself moves calls to the other cluster, so a replaced kvd must not end them.
		ctx = reqctx.AcceptStale(ctx)
	}
	switch {
	case method == watchMethod:
		return p.watch(ctx, stream)
	case method == keepAliveMethod:
		return p.keepAlive(ctx, stream)
	case method == observeMethod:
		return p.observe(ctx, stream)
	case piped[method]:
		return p.pipe(ctx, stream, method)
	}
	return reqctx.HideInternalError(ctx, p.unary(ctx, stream, method))
}

// hop lists the hop-by-hop headers, which are not forwarded.
var hop = []string{"connection", "te", "accept-encoding", "x-forwarded-for", "grpc-accept-encoding"}

// gatewayHeader marks a request that is sent on behalf of another client. etcd and kvd then do not
// treat the common name of the connection's certificate as the request's user.
const gatewayHeader = "grpcgateway-accept"

// outgoing returns the metadata with which a client's call is forwarded.
func outgoing(incoming metadata.MD) metadata.MD {
	out := incoming.Copy()
	maps.DeleteFunc(out, func(name string, _ []string) bool { return strings.HasPrefix(name, ":") || slices.Contains(hop, name) })
	out.Set(gatewayHeader, "*/*")
	return out
}
