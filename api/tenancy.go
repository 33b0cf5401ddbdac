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

	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/feature/admission"
	"github.com/kvd-io/kvd/internal/room"
	"github.com/kvd-io/kvd/internal/suggest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Tenancy describes a cluster's role on a host with tenants. The zero value is a cluster without
// tenants.
type Tenancy struct {
	// Deprecated: kvd uses the feature tenantadmin. Admin applies only if Config.Features is nil.
	Admin kvdpb.TenantAdminServer
	// Divert returns the tenant that takes over a connection to the host cluster's port.
	Divert func(name string) clientport.Destination
	// CheckAuthDisable returns why the host cluster must keep authentication enabled; may be nil.
	CheckAuthDisable func() error
	// Tenant is set for a tenant. A tenant has no ports, receives its connections through Take, and
	// exposes nothing about the process.
	Tenant bool
	// Whose classifies a host name, with or without a port. If it is nil, every name is
	// AnybodysName.
	Whose func(host string) Name
	// AdmitWatch returns why a watch cannot be created; nil admits all.
	AdmitWatch func() error
	// AdmitAuth returns why a tenant cannot add users, roles or permissions; nil admits all.
	AdmitAuth func() error
	// Limit is the name of the rate limit that the hosts impose on a tenant.
	Limit string
	// Name returns the current name of a tenant, and Audit is its audit log. Config.Logger is not
	// suitable, because it has the name that the tenant had at the start.
	Name  func() string
	Audit *zap.Logger
	// Turn, unless nil, is called before each request for keys except deletions, and done after it.
	// kvd itself queues requests with Bulk.
	Turn func(context.Context) (done func(), err error)
	// Room is the memory for large responses, if several clusters share it.
	Room *room.Room
	// Memory is the budget of a tenant for all other memory that its clients occupy.
	Memory *room.Budget
	// Bulk gives turns to the requests of a tenant. It may be nil.
	Bulk *admission.Tenant
}

// Name says which cluster a host name refers to.
type Name uint8

const (
	// AnybodysName, such as an IP address, does not identify a cluster.
	AnybodysName Name = iota
	OwnName
	// ForeignName is the name of another tenant, or of a tenant that does not exist.
	ForeignName
	// UnservedName is below a tenant domain that other members have, or that this member had.
	UnservedName
)

// A connection belongs to one cluster. A proxy or a browser may reuse it for another name, and this
// cluster must not serve such a request.
const misdirected = "kvd: this connection was not made for the name in the request: use a separate connection for each tenant"

// rejections are the responses to requests for names that this cluster must not serve.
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

// announce adds the tenant's name to the member list, which every user may read, so that the
// console and kvctl can tell which tenant they are connected to.
func (t Tenancy) announce(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if t.Name != nil && info.FullMethod == pb.Cluster_MemberList_FullMethodName {
		_ = grpc.SetHeader(ctx, metadata.Pairs(suggest.TenantHeader, t.Name())) // fails only if the call has ended
	}
	return handler(ctx, req)
}

// checkHost rejects HTTP requests for other clusters, and restores the TLS state of the rest.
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

// Take serves a connection of a tenant's client. It closes the connection unless the server is
// running. grpc is set if the connection carries only gRPC.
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
