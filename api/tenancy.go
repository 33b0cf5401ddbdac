package api

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/textutil"
)

// Tenancy configures a server for multi-tenancy, either as the host cluster or as a tenant.
// CheckAuthDisable, CheckRequest and Capacity are required. A tenant also requires AdmitWatch,
// AdmitAuth, Name, Memory and Bulk.
type Tenancy struct {
	// Divert routes connections that arrive at the host cluster's port. It returns the tenant that
	// should serve a connection, given the host name that the client requested.
	Divert func(name string) clientport.Destination
	// CheckAuthDisable returns an error if the cluster must keep authentication enabled.
	CheckAuthDisable func() error
	// CheckRequest returns an error if a request is unsafe because the host cluster has no
	// authentication. It sees all unary requests except those of the KV service.
	CheckRequest func(ctx context.Context, req any) error
	// Tenant is true if this server belongs to a tenant. A tenant's server has no ports of its own,
	// and receives its connections through Server.Take. It exposes no process-wide data, such as Go
	// runtime metrics.
	Tenant bool
	// Whose reports which cluster a host name refers to. The name may include a port. If Whose is
	// nil, no name identifies a particular cluster (see AnybodysName).
	Whose func(host string) Name
	// AdmitWatch returns an error if no watch may be created now.
	AdmitWatch func() error
	// AdmitAuth returns an error if the tenant may not add users, roles or permissions.
	AdmitAuth func() error
	// Limit is the name of the rate limit that the hosts impose on a tenant.
	Limit string
	// Name returns the tenant's current name, and Audit is the logger for its audit log.
	// Config.Logger is not suitable for auditing, because it is labeled with the name that the
	// tenant had when the server started.
	Name  func() string
	Audit *zap.Logger
	// Responses is the memory budget for large responses, which all clusters in the process share.
	Responses *memlimit.Capacity
	// Memory is a tenant's budget for all memory that its clients occupy, other than large
	// responses.
	Memory *memlimit.Budget
	// Bulk limits how many of the tenant's requests run concurrently, and queues the others (see
	// package admission).
	Bulk *admission.Tenant
}

// Name says which cluster a host name refers to.
type Name uint8

const (
	// AnybodysName is a host name that identifies no particular cluster, such as an IP address.
	AnybodysName Name = iota
	OwnName
	// ForeignName is the name of another tenant, or of a tenant that does not exist.
	ForeignName
	// UnservedName is a host name in a tenant domain (--tenant-domain) that this member is not
	// configured with. Either other members use that domain, or this member used it in the past.
	UnservedName
)

// misdirected is the error text for a request that names a different cluster than its connection.
// Each connection belongs to one cluster, but a proxy or a browser may reuse it for another host
// name.
const misdirected = "kvd: this connection was not made for the name in the request: use a separate connection for each tenant"

// rejections holds the error text for each kind of host name that this cluster must not serve.
var rejections = map[Name]string{
	ForeignName:  misdirected,
	UnservedName: "kvd: this member cannot serve tenants by name because its --tenant-domain differs from the domain of this host name",
}

func (t Tenancy) whose(host string) Name {
	if t.Whose == nil {
		return AnybodysName
	}
	return t.Whose(host)
}

func (t Tenancy) tap(ctx context.Context, info *tap.Info) (context.Context, error) {
	for _, authority := range info.Header[":authority"] {
		if why := rejections[t.whose(authority)]; why != "" {
			return nil, status.Error(codes.PermissionDenied, why)
		}
	}
	return ctx, nil
}

// announce adds the tenant's name as a gRPC header to MemberList responses, which every user may
// request. The console and kvctl use the header to tell which tenant they are connected to.
func (t Tenancy) announce(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if info.FullMethod == pb.Cluster_MemberList_FullMethodName {
		_ = grpc.SetHeader(ctx, metadata.Pairs(textutil.TenantHeader, t.Name())) // fails only if the call has ended
	}
	return handler(ctx, req)
}

// checkRequest is the interceptor that applies CheckRequest.
func (t Tenancy) checkRequest(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if err := t.CheckRequest(ctx, req); err != nil {
		return nil, err
	}
	return handler(ctx, req)
}

// checkHost rejects HTTP requests whose Host header names another cluster. For all other requests,
// it sets Request.TLS from the connection's TLS state.
func (t Tenancy) checkHost(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if why := rejections[t.whose(r.Host)]; why != "" {
			w.Header().Set("Connection", "close")
			http.Error(w, why, http.StatusMisdirectedRequest)
			return
		}
		if state, ok := r.Context().Value(tlsStateKey{}).(*tls.ConnectionState); ok {
			r.TLS = state
		}
		next.ServeHTTP(w, r)
	})
}

// Take hands a client connection to a tenant's server. It closes the connection if the server is
// not running. grpc is true if the connection carries only gRPC.
func (s *Server) Take(conn net.Conn, grpc bool) {
	conn, err := s.memory.admitConn(conn)
	to := s.grpcConns
	if !grpc {
		to = s.httpConns
	}
	if err != nil || (!grpc && !s.ensureHTTP()) || !to.Hand(conn) {
		_ = conn.Close()
	}
}

// ensureHTTP starts a tenant's HTTP server at the first request.
func (s *Server) ensureHTTP() bool {
	s.opening.Lock()
	defer s.opening.Unlock()
	if s.httpServer == nil && s.ctx.Err() == nil {
		if err := s.openHTTP(); err != nil {
			s.cfg.Logger.Error("there are no pages", zap.Error(err))
			return false
		}
		s.serveHTTP()
	}
	return s.httpServer != nil
}
