package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/tap"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// streamWorkers is the number of goroutines that gRPC reuses for requests, which saves growing
	// a new stack each time. Requests beyond that number get new goroutines.
	streamWorkers = 256
	// The HTTP/2 flow control windows, in bytes, for data that clients send.
	streamWindow = 1 << 20
	connWindow   = 4 << 20
	// httpConnWindow replaces connWindow in the HTTP server. Unlike gRPC's own transport, net/http
	// refills a connection's window only as handlers read their bodies. Calls that wait would use
	// up a small window, and block the calls that they are waiting for. So only the stream windows
	// limit the buffered bytes. net/http accepts up to 2 GiB, although it documents less.
	httpConnWindow = 1 << 30
	// readHeaderTimeout limits the time to receive the headers of an HTTP request.
	readHeaderTimeout = 30 * time.Second
	// maxHeaderBytes limits the headers of a request, for every protocol.
	maxHeaderBytes = 1 << 20
)

// Server serves the clients of one cluster on one member.
type Server struct {
	*usage.Recorder
	cfg        Config
	stats      callStats
	meters     meters
	registry   *prometheus.Registry
	gate       *gate
	features   *featureSet
	admit      *admission.Control
	authorizer *authorizer
	budget     *budget
	auditor    *auditor
	watches    *guardedStreams
	responses  *memlimit.Share
	memory     *tenantMemory
	gateway    *ownGateway
	grpc       *grpc.Server
	shedders   // zero for a tenant, whose concurrency is always limited
	web        *webCalls
	// routeQueries counts the requests that asked which member served them.
	routeQueries atomic.Int64
	started      atomic.Bool
	// inner holds the services that the Lock and Election servers and OwnConn call in process.
	inner      *localServices
	health     *health.Server
	httpServer *http.Server
	metrics    *http.Server

	grpcConns, httpConns, metricsConns *clientport.Conns
	ports                              []*clientport.Port

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	stop   sync.Once
	// opening is held while a tenant's HTTP server is created, and while Stop cancels ctx.
	opening sync.Mutex
}

// New returns a server. It takes ownership of the ports, even if it fails.
func New(cfg Config) (*Server, error) {
	s := &Server{cfg: cfg, registry: prometheus.NewRegistry(), health: health.NewServer()}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	err := s.cfg.fill()
	if err == nil {
		s.features, err = combine(s.cfg.Features)
	}
	if err != nil {
		return nil, errors.Join(err, s.abandon())
	}
	cfg, policies := s.cfg, s.features.policies
	s.admit = cfg.admission()
	s.authorizer = &authorizer{Control: s.admit, policies: policies, outages: s.guardOutages()}
	s.gate = newGate(cfg.Cluster, policies, cfg.Removed, s.features.onQuorum...)
	s.gate.replacement = cfg.Replacement
	s.auditor = &auditor{admit: s.admit, policies: policies, log: cmp.Or(cfg.Tenancy.Audit, cfg.Logger), tenant: cfg.Tenancy.Name}
	if cfg.Tenancy.Tenant {
		s.budget = &budget{admit: s.admit, policies: policies, admitAuth: cfg.Tenancy.AdmitAuth, stopping: s.ctx}
	}
	s.responses = cfg.Tenancy.Responses.Share()
	context.AfterFunc(s.ctx, s.responses.Close)
	s.admit.Responses = s.responses
	if cfg.Tenancy.Memory != nil {
		s.admit.Tenant.Control = s.admit
		s.memory = &tenantMemory{
			Budget: cfg.Tenancy.Memory, admit: s.admit, maxMessage: int64(cfg.maxMessageBytes()), features: s.features, unary: map[string]bool{},
		}
	}
	s.Recorder = cfg.Usage
	s.stats.slow = &slowLog{log: cfg.Logger, after: cfg.SlowRequest, recent: s.Slow, user: s.admit.User}
	s.Busy.User = s.admit.User
	s.meters.prepare()
	s.Count(s.meters.requests[:])
	if !cfg.Tenancy.Tenant {
		s.shedders = newShedders(s.cfg.RequestTimeout, s.cfg.Logger)
	}
	s.grpc = grpc.NewServer(s.options()...)
	s.web = &webCalls{grpc: s.grpc, cors: cfg.CORS}
	s.register()
	s.stats.prepare(s.grpc.GetServiceInfo(), policies, cfg.Histograms)
	s.grpcConns, s.httpConns, s.metricsConns = clientport.NewConns(cfg.addr()), clientport.NewConns(cfg.addr()), clientport.NewConns(cfg.addr())
	if !cfg.Tenancy.Tenant { // most tenants never get an HTTP request
		if err := s.openHTTP(); err != nil {
			return nil, errors.Join(err, s.abandon())
		}
	}
	for _, p := range cfg.Ports {
		to := clientport.Config{Listener: p.Listener, Plain: p.Plain, Logger: cfg.Logger}
		if p.Secure {
			to.TLS = cfg.TLS
		}
		if p.GRPC {
			to.GRPC = s.grpcConns
		}
		if !p.Metrics {
			to.Divert, to.Named = s.gate.onceReady(cfg.Tenancy.Divert), true
		}
		switch {
		case p.HTTP:
			to.HTTP = s.httpConns
		case p.Metrics:
			to.HTTP = s.metricsConns
		}
		s.ports = append(s.ports, clientport.New(to))
	}
	return s, nil
}

// openHTTP creates the HTTP servers. For the host cluster, newLocalServices calls it. For a tenant,
// Server.Take calls it on demand.
func (s *Server) openHTTP() (err error) {
	if err := s.registerMetrics(); err != nil {
		return err
	}
	if s.cfg.Gateway {
		var options []grpc.DialOption
		if s.memory != nil {
			// Small windows keep the gateway from buffering responses that a client has not read.
			options = []grpc.DialOption{grpc.WithStaticStreamWindowSize(tenantWindow), grpc.WithStaticConnWindowSize(connWindow)}
		}
		if s.gateway, err = newGateway(s.cfg.maxMessageBytes(), options); err != nil {
			return err
		}
	}
	pages := s.httpHandler(false)
	if s.cfg.Tenancy.Tenant || slices.ContainsFunc(s.cfg.Ports, func(p Port) bool { return p.GRPC && p.HTTP }) {
		pages = s.web.or(pages)
	}
	if s.memory != nil {
		pages = s.memory.serveHTTP(pages)
	}
	s.httpServer, s.metrics = s.newHTTPServer(s.cfg.Tenancy.checkHost(pages)), s.newHTTPServer(s.httpHandler(true))
	s.httpServer.HTTP2.MaxReceiveBufferPerConnection = httpConnWindow
	if s.cfg.Tenancy.Tenant {
		// Accept HTTP/2 without TLS, because the host terminates TLS before it hands a connection
		// to a tenant.
		s.httpServer.Protocols = &http.Protocols{}
		s.httpServer.Protocols.SetHTTP1(true)
		s.httpServer.Protocols.SetUnencryptedHTTP2(true)
	}
	return nil
}

// serveHTTP starts the servers that openHTTP created.
func (s *Server) serveHTTP() {
	if s.gateway != nil {
		s.spawn("JSON gateway", func() error { return s.grpc.Serve(s.gateway.pipe) })
	}
	s.spawn("HTTP server", func() error { return ignoreClosed(s.httpServer.Serve(s.httpConns)) })
}

func (s *Server) newHTTPServer(pages http.Handler) *http.Server {
	// Discard net/http's error log: errors that clients cause are not worth logging.
	quiet := zap.NewStdLog(zap.NewNop())
	return &http.Server{
		HTTP2: &http.HTTP2Config{
			// net/http ignores values above MaxInt32.
			MaxConcurrentStreams:      int(min(s.cfg.MaxConcurrentStreams, math.MaxInt32)),
			MaxReceiveBufferPerStream: int(s.streamWindow()),
			SendPingTimeout:           s.cfg.KeepAliveInterval, PingTimeout: s.cfg.KeepAliveTimeout,
			// Turn off HTTP/2's own list of prohibited cipher suites, so that only --cipher-suites
			// decides which ones are permitted.
			PermitProhibitedCipherSuites: true,
		},
		Handler: pages, ReadHeaderTimeout: readHeaderTimeout, MaxHeaderBytes: maxHeaderBytes, ErrorLog: quiet, ConnContext: withTLSState,
	}
}

// abandon closes the ports after newLocalServices has failed.
func (s *Server) abandon() error {
	s.cancel()
	var errs []error
	for _, p := range s.cfg.Ports {
		errs = append(errs, p.Listener.Close())
	}
	return errors.Join(errs...)
}

func (s *Server) options() []grpc.ServerOption {
	opts := []grpc.ServerOption{
		grpc.ForceServerCodecV2(codec.Codec{Bytes: &s.meters.bytes}),
		grpc.Creds(trackedCredentials{}),
		grpc.MaxRecvMsgSize(s.cfg.maxMessageBytes()),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.MaxSendMsgSize(math.MaxInt32),
		grpc.MaxConcurrentStreams(s.cfg.MaxConcurrentStreams),
		grpc.InitialWindowSize(s.streamWindow()),
		grpc.InitialConnWindowSize(connWindow),
		grpc.ChainUnaryInterceptor(s.unaryInterceptors()...),
		grpc.ChainStreamInterceptor(s.streamInterceptors()...),
		grpc.UnknownServiceHandler(s.unimplemented),
		grpc.InTapHandle(s.tap),
	}
	if s.memory != nil {
		opts = append(opts, grpc.StreamInterceptor(s.memory.interceptStream)) // runs before the chain
	}
	if !s.cfg.Tenancy.Tenant {
		opts = append(opts, grpc.NumStreamWorkers(streamWorkers))
	}
	if s.cfg.Calls != nil {
		opts = append(opts, grpc.StatsHandler(s.cfg.Calls))
	}
	if s.cfg.KeepAliveMinTime > 0 {
		opts = append(opts, grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: s.cfg.KeepAliveMinTime}))
	}
	if s.cfg.KeepAliveInterval > 0 && s.cfg.KeepAliveTimeout > 0 {
		opts = append(opts, grpc.KeepaliveParams(keepalive.ServerParameters{Time: s.cfg.KeepAliveInterval, Timeout: s.cfg.KeepAliveTimeout}))
	}
	return opts
}

func (s *Server) streamWindow() int32 {
	if s.memory != nil {
		return tenantWindow
	}
	return streamWindow
}

// tap sees the headers of each gRPC call before the call starts.
func (s *Server) tap(ctx context.Context, info *tap.Info) (context.Context, error) {
	if err := s.shed(ctx, info.FullMethodName); err != nil {
		return ctx, err
	}
	ctx, err := s.cfg.Tenancy.tap(ctx, info)
	if err != nil || s.memory == nil {
		return ctx, err
	}
	return s.memory.tap(ctx, info)
}

func (s *Server) register() {
	h := headers{member: s.cfg.Member, cluster: s.cfg.Cluster, returned: new(atomic.Int64)}
	s.inner = newLocalServices(codec.Codec{}, s.unaryInterceptors(), s.streamInterceptors())
	outer := grpc.ServiceRegistrar(s.grpc)
	if s.memory != nil {
		outer = chargedRegistrar{s.grpc, s.memory}
	}
	both := registrars{outer, s.inner}
	both.RegisterService(s.auditor.wrapKV(kvDesc()), &kvServer{
		headers: h, router: outageRouter{s.cfg.Router, s.authorizer.outages}, gate: s.gate, admit: s.admit, writes: s.writes,
		stats: &s.stats, meters: &s.meters, busy: &s.Busy, routeQueries: &s.routeQueries, health: s.cfg.Health,
		maxTxnOps: int(s.cfg.MaxTxnOps), maxRequestBytes: int(s.cfg.MaxRequestBytes),
	})
	s.watches = newGuardedStreams(s.cfg.Auth)
	pb.RegisterAuthServer(both, &authServer{headers: h, auth: s.cfg.Auth, store: s.cfg.Store, checkDisable: s.cfg.Tenancy.CheckAuthDisable})
	watches := watchServer{
		headers: h, watcher: s.cfg.Watcher, meters: &s.meters.watches, admission: s.admit, streams: s.watches,
		admit: s.cfg.Tenancy.AdmitWatch, router: s.cfg.Router,
	}
	// The Lock and Election services get their own copy of the watch server. Unlike the copy for
	// clients, it does not end its streams when the server stops. Those streams end with the Lock
	// or Election call instead.
	inside := watches
	watches.stopping = s.ctx
	pb.RegisterWatchServer(outer, &watches)
	pb.RegisterWatchServer(s.inner, &inside)
	pb.RegisterLeaseServer(both, &leaseServer{headers: h, leases: s.cfg.Leases, guard: s.cfg.Guard, admit: s.admit, shedders: s.shedders, stopping: s.ctx})
	pb.RegisterClusterServer(outer, &clusterServer{headers: h, membership: s.cfg.Membership})
	pb.RegisterMaintenanceServer(both, &maintenanceServer{
		headers: h, router: s.cfg.Router, store: s.cfg.Store, health: s.cfg.Health, snapshots: s.cfg.Snapshots, guard: s.cfg.Guard,
		timeout: s.cfg.RequestTimeout,
	})
	for _, desc := range s.features.services {
		outer.RegisterService(desc, nil)
	}
	if desc := s.features.services[kvdpb.StandbyAdmin_ServiceDesc.ServiceName]; desc != nil {
		s.inner.RegisterService(desc, nil)
	}
	concurrency := &concurrencyServer{inner: s.inner, stopping: s.ctx, grace: s.cfg.RequestTimeout}
	v3lockpb.RegisterLockServer(outer, concurrency)
	v3electionpb.RegisterElectionServer(outer, concurrency)
	healthpb.RegisterHealthServer(outer, s.health)
}

// registrars registers each service with several servers.
type registrars []grpc.ServiceRegistrar

// RegisterService implements grpc.ServiceRegistrar.
func (all registrars) RegisterService(desc *grpc.ServiceDesc, server any) {
	for _, r := range all {
		r.RegisterService(desc, server)
	}
}

func (s *Server) unaryInterceptors() []grpc.UnaryServerInterceptor {
	all := []grpc.UnaryServerInterceptor{
		s.stats.interceptUnary, s.meters.interceptUnary, s.auditor.interceptUnary, hideContextErrors, s.gate.interceptUnary, s.authorizer.interceptUnary,
		s.cfg.Tenancy.checkRequest,
	}
	if s.budget != nil {
		all = append(all, s.budget.interceptUnary, s.cfg.Tenancy.announce)
	}
	return all
}

func (s *Server) streamInterceptors() []grpc.StreamServerInterceptor {
	all := []grpc.StreamServerInterceptor{
		s.stats.interceptStream, s.meters.interceptStream, s.auditor.interceptStream, s.gate.interceptStream, s.authorizer.interceptStream,
	}
	if s.budget != nil {
		all = append(all, s.budget.interceptStream)
	}
	return all
}

// CheckQuorum notices a loss of quorum, and its end, on a server that has not been started yet. The
// caller repeats it periodically. Start begins its own checks, so CheckQuorum then does nothing.
func (s *Server) CheckQuorum() {
	if !s.started.Load() && s.ctx.Err() == nil {
		// The margin lets every call count if they arrive once per election timeout.
		s.gate.checkLeader(s.cfg.ElectionTimeout*9/10, s.cfg.Logger)
	}
}

// StartMetrics serves the metrics ports until Stop. It may be called before Start, while the member
// is not ready.
func (s *Server) StartMetrics() error {
	if s.ctx.Err() != nil {
		return errStopped
	}
	if len(s.ports) == 0 {
		return nil
	}
	s.spawn("metrics server", func() error { return ignoreClosed(s.metrics.Serve(s.metricsConns)) })
	s.startPorts(func(p Port) bool { return p.Metrics })
	return nil
}

var errStopped = errors.New("api: server was stopped")

// Start serves clients until Stop.
func (s *Server) Start() error {
	if s.ctx.Err() != nil {
		return errStopped
	}
	s.gate.open()
	s.spawn("record of what clients do", func() error { s.Recorder.Run(s.ctx); return nil })
	s.spawn("watch on auth", func() error { s.watches.run(s.ctx); return nil })
	for _, worker := range s.features.Workers {
		s.wg.Go(func() { worker(s.ctx) })
	}
	s.listen()
	return nil
}

// StartWithoutQuorum serves the methods that diagnose and repair a loss of quorum, on a member that
// cannot become ready. All other methods fail until Start is called.
func (s *Server) StartWithoutQuorum() {
	s.opening.Lock()
	defer s.opening.Unlock()
	if s.ctx.Err() == nil {
		s.gate.restricted.Store(true)
		s.listen()
	}
}

// listen starts the client ports, unless they are started.
func (s *Server) listen() {
	if s.started.Swap(true) {
		return
	}
	s.spawn("watch on leaders", func() error { s.gate.run(s.ctx, s.cfg.ElectionTimeout, s.cfg.Logger); return nil })
	s.spawn("gRPC server", func() error { return s.grpc.Serve(s.grpcConns) })
	if s.httpServer != nil {
		s.serveHTTP()
	}
	s.startPorts(func(p Port) bool { return !p.Metrics })
}

func (s *Server) startPorts(which func(Port) bool) {
	for i, p := range s.cfg.Ports {
		if which(p) {
			s.spawn(fmt.Sprintf("client port %s", p.Addr()), s.ports[i].Serve)
			s.announce(p)
		}
	}
}

func (s *Server) announce(p Port) {
	var messages []string
	switch {
	case p.Metrics:
		messages = append(messages, "serving metrics")
	case p.Secure:
		messages = append(messages, "serving client traffic securely")
	}
	if !p.Metrics && (!p.Secure || p.Plain) {
		messages = append(messages, "serving client traffic insecurely; this is strongly discouraged!")
	}
	for _, message := range messages {
		s.cfg.Logger.Info(message, zap.String("traffic", traffic(p)), zap.String("address", p.Addr().String()))
	}
}

func traffic(p Port) string {
	switch {
	case p.GRPC && p.HTTP:
		return "grpc+http"
	case p.GRPC:
		return "grpc"
	case p.HTTP:
		return "http"
	}
	return "metrics"
}

func ignoreClosed(err error) error {
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

func (s *Server) spawn(what string, f func() error) {
	s.wg.Go(func() {
		if err := f(); err != nil && s.ctx.Err() == nil {
			s.cfg.Logger.Error("client side stopped serving", zap.String("part", what), zap.Error(err))
		}
	})
}

// flushTimeout is how long Stop waits for HTTP responses to be written.
const flushTimeout = time.Second

// Stop rejects new connections and requests, waits up to grace for those in progress, and returns
// when all goroutines have ended.
func (s *Server) Stop(grace time.Duration) {
	s.stop.Do(func() {
		s.health.Shutdown()
		s.opening.Lock()
		s.cancel()
		s.opening.Unlock()
		for _, p := range s.ports {
			if err := p.Close(); err != nil {
				s.cfg.Logger.Debug("close client port", zap.Error(err))
			}
		}
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			s.web.finish()
			s.grpc.GracefulStop()
		}()
		timer := time.NewTimer(grace)
		defer timer.Stop()
		select {
		case <-stopped:
		case <-timer.C:
			s.grpc.Stop()
			<-stopped
		}
		if s.httpServer != nil {
			s.closeHTTP()
		}
		for _, h := range []*clientport.Conns{s.grpcConns, s.httpConns, s.metricsConns} {
			_ = h.Close()
		}
	})
	s.wg.Wait()
}

func (s *Server) closeHTTP() {
	if s.gateway != nil {
		s.gateway.close()
	}
	// Responses to completed calls may still be buffered.
	flush, cancel := context.WithTimeout(context.Background(), flushTimeout)
	defer cancel()
	_ = s.httpServer.Shutdown(flush)
	for _, h := range []*http.Server{s.httpServer, s.metrics} {
		// Close the remaining connections without waiting for their requests.
		_ = h.Close()
	}
}
