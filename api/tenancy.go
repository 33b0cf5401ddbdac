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

	"github.com/kvd-io/kvd/internal/bulk"
	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/room"
	"github.com/kvd-io/kvd/internal/suggest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Tenancy is a cluster's place among those of its host. The zero value is that of one alone.
type Tenancy struct {
	// Deprecated: kvd uses the feature tenantadmin. Admin applies only if Config.Features is nil.
	Admin kvdpb.TenantAdminServer
	// Divert returns the tenant that takes over a connection to the host cluster's port.
	Divert func(name string) clientport.Destination
	// CheckAuthDisable returns why the host cluster must keep authentication enabled; may be nil.
	CheckAuthDisable func() error
	// Tenant: the cluster is one. It has no ports, is given connections by Take, and shows nothing
	// of the process.
	Tenant bool
	// Whose tells whose the name of a host is, with or without a port; nil is anybody's.
	Whose func(host string) Name
	// AdmitWatch returns why there can be no further watch; nil admits all.
	AdmitWatch func() error
	// AdmitAuth returns why a tenant cannot add users, roles or permissions; nil admits all.
	AdmitAuth func() error
	// Limit is the name of the rate limit that the hosts impose on a tenant.
	Limit string
	// Name returns the current name of a tenant, and Audit is its audit log. Config.Logger is not
	// suitable, because it has the name that the tenant had at the start.
	Name  func() string
	Audit *zap.Logger
	// Turn returns when a request for keys may be carried out beside those of other tenants, and
	// what is to be called after it; nil lets all go at once.
	Turn func(context.Context) (done func(), err error)
	// Room is the memory for long answers, if clusters share it.
	Room *room.Room
	// Memory is the budget of a tenant for all other memory that its clients occupy.
	Memory *room.Budget
	// Bulk paces the large requests of a tenant. It may be nil.
	Bulk *bulk.Bucket
}

// Name says whose the name of a host is.
type Name uint8

const (
	// AnybodysName says nothing of which cluster is meant, as an address does not.
	AnybodysName Name = iota
	OwnName
	// ForeignName is that of another tenant, or of none that there is.
	ForeignName
	// UnservedName is below the tenant domain of other members, which this member was not given.
	UnservedName
)

// A connection belongs to one cluster. A proxy or a browser may use it for another name all the
// same, and such a request must not be taken for one of this cluster.
const misdirected = "kvd: this connection was not made for the name in the request: use a separate connection for each tenant"

// rejections are the responses to requests for names that this cluster must not serve.
var rejections = map[Name]string{
	ForeignName:  misdirected,
	UnservedName: "kvd: this member cannot serve tenants by name because its --tenant-domain differs from that of the other members",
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

// directed lets through the requests that may be meant for this cluster, with their TLS.
func (t Tenancy) directed(next http.Handler) http.Handler {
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

// Take serves a connection of a tenant's client, between Start and Stop; otherwise it ends it.
// grpc: the connection speaks nothing else.
func (s *Server) Take(conn net.Conn, grpc bool) {
	conn, err := s.memory.admit(conn)
	to := s.grpcConns
	if !grpc {
		to = s.httpConns
	}
	if err != nil || (!grpc && !s.hasPages()) || !to.Hand(conn) {
		_ = conn.Close()
	}
}

// hasPages makes the pages of a tenant when they are first asked for.
func (s *Server) hasPages() bool {
	s.opening.Lock()
	defer s.opening.Unlock()
	if s.pagesSrv == nil && s.ctx.Err() == nil {
		if err := s.openPages(); err != nil {
			s.cfg.Logger.Error("there are no pages", zap.Error(err))
			return false
		}
		s.servePages()
	}
	return s.pagesSrv != nil
}
