package api

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/request/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// errLoginWithoutQuorum is returned while quorum is lost, if a login does not match this member's
// local copy of the users. That copy may be outdated, so the error is "no leader", which makes the
// client try another member.
var errLoginWithoutQuorum = advised(rpctypes.ErrGRPCNoLeader,
	"quorum is lost, and the user name or password does not match this member's copy of the users"+recoveryHint)

// hasFallback reports whether a call that normally needs quorum is served from this member's own
// state once quorum is lost. An operator needs these calls to diagnose the loss.
func hasFallback(ctx context.Context, method string) bool {
	return method == pb.Auth_Authenticate_FullMethodName ||
		method == kvdpb.ShardAdmin_Settings_FullMethodName && reqctx.AcceptsStale(ctx)
}

// serveAlone serves a call from this member's own state while quorum is lost. It is used only for
// calls for which hasFallback is true.
func (g *gate) serveAlone(ctx context.Context, req any, handler grpc.UnaryHandler) (any, error) {
	resp, err := handler(reqctx.AllowWithoutQuorum(ctx), req)
	switch {
	case errors.Is(err, rpctypes.ErrGRPCAuthFailed):
		return nil, errLoginWithoutQuorum
	case errors.Is(err, rpctypes.ErrGRPCNoLeader):
		return nil, g.noLeader()
	}
	return resp, err
}
