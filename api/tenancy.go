package api

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/room"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Tenancy is a cluster's place among those of its host. The zero value is that of one alone.
type Tenancy struct {
	// Admin and Divert are the first cluster's: what changes tenants, and what gives them the
	// connections that were made for them.
	Admin  kvdpb.TenantAdminServer
	Divert func(name string) clientport.Destination
	// Tenant: the cluster is one. It has no ports, is given connections by Take, and shows nothing
	// of the process.
	Tenant bool
	// Whose tells whose the name of a host is, with or without a port; nil is anybody's.
	Whose func(host string) Name
	// AdmitWatch returns why there can be no further watch; nil admits all.
	AdmitWatch func() error
	// Turn returns when a request for keys may be carried out beside those of other tenants, and
	// what is to be called after it; nil lets all go at once.
	Turn func(context.Context) (done func(), err error)
	// Room is the memory for long answers, if clusters share it.
	Room *room.Room
}

// Name says whose the name of a host is.
type Name uint8

const (
	// AnybodysName says nothing of which cluster is meant, as an address does not.
	AnybodysName Name = iota
	OwnName
	// ForeignName is that of another tenant, or of none that there is.
	ForeignName
)

// A connection belongs to one cluster. A proxy or a browser may use it for another name all the
// same, and such a request must not be taken for one of this cluster.
const misdirected = "kvd: this connection was not made for the name that the request has: connect anew, with one connection for each tenant"

func (t Tenancy) whose(host string) Name {
	if t.Whose == nil {
		return AnybodysName
	}
	return t.Whose(host)
}

func (t Tenancy) tap(ctx context.Context, info *tap.Info) (context.Context, error) {
	for _, authority := range info.Header[":authority"] {
		if t.whose(authority) == ForeignName {
			return nil, status.Error(codes.PermissionDenied, misdirected)
		}
	}
	return ctx, nil
}

// directed lets through the requests that may be meant for this cluster, with their TLS.
func (t Tenancy) directed(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if t.whose(r.Host) == ForeignName {
			w.Header().Set("Connection", "close")
			http.Error(w, misdirected, http.StatusMisdirectedRequest)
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
	to := s.grpcConns
	if !grpc {
		to = s.httpConns
	}
	if (!grpc && !s.hasPages()) || !to.Hand(conn) {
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
