package tenant

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// lookupTimeout limits how long a connection waits to learn whether an unknown name is a newly
// created tenant.
const lookupTimeout = time.Second

// Door is the entry point for the tenants' client connections. It finds a connection's tenant,
// authenticates the client, and routes the connection to a member of that tenant.
type Door struct {
	cfg        *Config
	supervisor *supervisor
	ports      *ports
	// The rejecters send errUnknown, errOverLimit, errClosed and errOpenHost to rejected clients.
	unknown, overLimit, closed, openHost *rejecter
	forwarded                            forwardedConns

	// Canceling ctx closes the connections that are forwarded to other hosts.
	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	mu     struct {
		sync.Mutex
		shut bool
	}
}

func newDoor(cfg *Config, k *supervisor) *Door {
	d := &Door{
		cfg: cfg, supervisor: k,
		unknown:   &rejecter{why: errUnknown, httpStatus: http.StatusMisdirectedRequest},
		overLimit: &rejecter{why: errOverLimit, httpStatus: http.StatusTooManyRequests},
		closed:    &rejecter{why: errClosed, httpStatus: http.StatusForbidden},
		openHost:  &rejecter{why: errOpenHost, httpStatus: http.StatusForbidden},
	}
	d.ctx, d.cancel = context.WithCancel(context.Background())
	d.ports = &ports{door: d}
	return d
}

// Divert returns the handler for a connection to a host name under --tenant-domain, even if no
// tenant has that name. For any other host name it returns nil.
func (d *Door) Divert(host string) clientport.Destination {
	name, below := d.cfg.Flags.Tenants.Below(host)
	if !below {
		return nil
	}
	return &connHandler{d, d.find(name)}
}

// find returns the serving tenant with the given name, or nil. If the name is unknown, it first
// catches up with the host cluster.
func (d *Door) find(name string) *kvdpb.Tenant {
	if t := d.supervisor.named(name); t != nil {
		return t
	}
	ctx, cancel := context.WithTimeout(d.ctx, lookupTimeout)
	defer cancel()
	_ = d.supervisor.catchUp(ctx) // without quorum, the local view is the best available
	return d.supervisor.named(name)
}

// begin runs task in a goroutine that Door.close waits for. Once Door.shut has been called, it runs
// nothing and returns false.
func (d *Door) begin(task func()) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.mu.shut {
		d.tasks.Go(task)
	}
	return !d.mu.shut
}

// shut stops accepting connections.
func (d *Door) shut() {
	d.mu.Lock()
	d.mu.shut = true
	d.mu.Unlock()
	d.ports.close()
}

// close closes the forwarded and the rejected connections.
func (d *Door) close() {
	d.cancel()
	d.unknown.close()
	d.overLimit.close()
	d.closed.close()
	d.openHost.close()
	d.tasks.Wait()
}

// connHandler handles one connection. tenant is nil if no tenant has the requested name.
type connHandler struct {
	door   *Door
	tenant *kvdpb.Tenant
}

// TLS implements clientport.Destination. For a tenant with its own client CA, the client's
// certificate is verified only after the handshake, so that the handshake reveals neither the CA
// nor whether the tenant exists.
func (e *connHandler) TLS(port *tls.Config) (*tls.Config, error) {
	c := port.Clone()
	// Disable session resumption: a resumed session could carry a client certificate that was
	// verified against another cluster's CA.
	c.SessionTicketsDisabled = true
	if e.tenant == nil || len(e.tenant.ClientCa) > 0 {
		c.ClientAuth, c.ClientCAs, c.VerifyPeerCertificate, c.VerifyConnection = tls.RequestClientCert, nil, nil, nil
	}
	if e.tenant == nil {
		return c, nil
	}
	own, err := e.door.cfg.serverCertificate(e.tenant.Name)
	if own != nil {
		c.Certificates, c.GetCertificate = []tls.Certificate{*own}, nil
	}
	return c, err
}

// Take implements clientport.Destination.
func (e *connHandler) Take(conn net.Conn, grpc bool) {
	d := e.door
	begun := d.begin(func() {
		head, err := e.authenticate(conn, grpc)
		if err != nil {
			e.logRejection(conn, err)
			d.unknown.take(conn, grpc)
		} else if err := d.route(d.ctx, head, conn); err != nil {
			_ = conn.Close()
		}
	})
	if !begun {
		_ = conn.Close()
	}
}

// logRejection logs a rejected connection. If the client presented a certificate, it also writes a
// failed login to the audit log, with the certificate's unverified common name. Connections without
// a certificate, such as probes, do not count as logins.
func (e *connHandler) logRejection(conn net.Conn, why error) {
	log := e.door.cfg.Logger.With(zap.Stringer("remote-addr", conn.RemoteAddr()), zap.String("tenant", e.tenant.GetName()))
	log.Debug("rejected a connection to a tenant", zap.Error(why))
	if state := clientport.State(conn); e.tenant != nil && state != nil && len(state.PeerCertificates) > 0 {
		claimed := fmt.Sprintf("%.256s", state.PeerCertificates[0].Subject.CommonName)
		log.Warn(reqctx.AuditMessage, zap.String("action", "ClientCertificate"), zap.String("target", claimed),
			zap.Stringer("result", codes.Unauthenticated))
	}
}

// authenticate verifies the client's certificate, and returns the description of the connection
// that is passed to the tenant member.
func (e *connHandler) authenticate(conn net.Conn, grpc bool) (*kvdpb.SeatsCarryRequest, error) {
	t, state := e.tenant, clientport.State(conn)
	if t == nil {
		return nil, errors.New("unknown tenant name")
	}
	head := &kvdpb.SeatsCarryRequest{
		Number: t.Number, DoorVersion: t.DoorVersion, Grpc: grpc, Address: conn.RemoteAddr().String(), Secure: state != nil,
	}
	if len(t.ClientCa) == 0 {
		return head, nil
	}
	if state == nil || len(state.PeerCertificates) == 0 {
		return nil, errors.New("the client has no certificate")
	}
	trusted := x509.VerifyOptions{
		Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	trusted.Roots.AppendCertsFromPEM(t.ClientCa)
	for _, between := range state.PeerCertificates[1:] {
		trusted.Intermediates.AddCert(between)
	}
	chains, err := state.PeerCertificates[0].Verify(trusted)
	if err == nil {
		err = checkChains(e.door.cfg.HostCluster.View().Tenants(), chains)
	}
	if err != nil {
		return nil, err
	}
	head.Certificate = state.PeerCertificates[0].Raw
	return head, nil
}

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
	r.closed = true
	if r.stop != nil {
		r.stop()
	}
}
