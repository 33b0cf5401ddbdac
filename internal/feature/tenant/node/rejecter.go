package node

import (
	"net"
	"net/http"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/net/clientport"
)

var (
	// errUnknown deliberately does not reveal whether the tenant does not exist, was deleted, or
	// rejects the client.
	errUnknown   = status.New(codes.PermissionDenied, "kvd: there is no tenant of this name that lets this client in")
	errOverLimit = status.New(codes.ResourceExhausted,
		"kvd: too many connections: the tenant has reached its limit --connections on this member")
	errClosed = status.New(codes.PermissionDenied, "kvd: this tenant admits no clients, because it has neither a client CA nor authentication: "+
		"the host cluster's root user must give it one of them, or run `kvctl tenant set NAME --open`")
	errOpenHost = status.New(codes.PermissionDenied, "kvd: cannot enter a protected tenant through the host cluster: "+openHostReason)
)

// rejectedConnAge is how long a rejected connection stays open. The client then reconnects, and may
// be admitted.
const rejectedConnAge = time.Second

// rejecter responds to every request of its connections with one error. It starts its servers on
// first use.
type rejecter struct {
	why        *status.Status
	httpStatus int

	mu           sync.Mutex
	closed       bool
	calls, pages *clientport.Conns
	stop         func()
}

func (r *rejecter) take(conn net.Conn, grpc bool) {
	r.mu.Lock()
	if r.stop == nil && !r.closed {
		r.serve(conn.LocalAddr())
	}
	to := r.pages
	if grpc {
		to = r.calls
	}
	r.mu.Unlock()
	// Wrap the connection, so that net/http does not see a *tls.Conn and treats connections with
	// and without TLS alike.
	if to == nil || !to.Hand(&clientport.Vouched{Conn: conn, From: conn.RemoteAddr()}) {
		_ = conn.Close()
	}
}

func (r *rejecter) serve(addr net.Addr) {
	calls := grpc.NewServer(
		grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error { return r.why.Err() }),
		grpc.ConnectionTimeout(rejectedConnAge),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionAge: rejectedConnAge, MaxConnectionAgeGrace: rejectedConnAge}),
	)
	pages := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Connection", "close")
			http.Error(w, r.why.Message(), r.httpStatus)
		}),
		ReadTimeout: 10 * rejectedConnAge, IdleTimeout: rejectedConnAge, Protocols: &http.Protocols{},
		ErrorLog: zap.NewStdLog(zap.NewNop()),
	}
	pages.Protocols.SetHTTP1(true)
	pages.Protocols.SetUnencryptedHTTP2(true)
	r.calls, r.pages = clientport.NewConns(addr), clientport.NewConns(addr)
	var serving sync.WaitGroup
	// Both Serve calls return only when stop is called, so their errors are ignored.
	serving.Go(func() { _ = calls.Serve(r.calls) })
	serving.Go(func() { _ = pages.Serve(r.pages) })
	r.stop = func() {
		calls.Stop()
		_ = pages.Close()
		serving.Wait()
	}
}

func (r *rejecter) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed = true; r.stop != nil {
		r.stop()
	}
}
