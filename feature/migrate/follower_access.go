package migrate

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A source can enable authentication while the standby is unable to copy its users, for example
// because it has no credentials. The standby then locks itself: it enables authentication with a
// root user that has no password. The source's users replace that user when they arrive.

// authProbeEvery is how often an open standby checks whether its source is still open.
const authProbeEvery = 5 * time.Second

var errSourceProtected = errors.New("the source has enabled authentication")

// probeAuth returns errSourceProtected if a cluster has authentication enabled. A login shows that
// in all releases, without credentials and without a write to the cluster's log.
func probeAuth(ctx context.Context, conn grpc.ClientConnInterface) error {
	ctx, cancel := context.WithTimeout(ctx, authProbeEvery)
	defer cancel()
	_, err := pb.NewAuthClient(conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: "(kvd standby probe)"})
	switch {
	case source.IsError(err, rpctypes.ErrGRPCAuthNotEnabled):
		return nil
	case err == nil || source.IsError(err, rpctypes.ErrGRPCAuthFailed):
		return errSourceProtected
	}
	return err
}

// open reports whether the standby has data that it serves without authentication.
func (f *Follower) open() bool {
	v := f.view()
	return !v.Auth.Enabled() && v.Reached() > clusterstate.FirstRevision
}

// awaitProtection returns errSourceProtected once the source is protected and the standby is not.
func (f *Follower) awaitProtection(ctx context.Context, from *connection) error {
	for range timeutil.EveryAfter(ctx, authProbeEvery) {
		if f.open() && errors.Is(probeAuth(ctx, from.client.ActiveConnection()), errSourceProtected) && f.open() {
			return errSourceProtected
		}
	}
	return ctx.Err()
}

// lockIfProtected locks an open standby if its source has enabled authentication. It runs after the
// replicator has failed with cause, so that it never overwrites the source's users.
func (f *Follower) lockIfProtected(ctx context.Context, follower *kvdpb.StandbyFollower, cause error) error {
	if !f.open() {
		return nil
	}
	if cfg, _, err := f.clientConfig(follower.Source); err == nil && !errors.Is(cause, errSourceProtected) {
		cause = withoutLogin(ctx, cfg, probeAuth)
	}
	b := f.view().Standby()
	if !errors.Is(cause, errSourceProtected) || b.GetFeeder() != follower.Feeder {
		return nil
	}
	root := &kvdpb.AuthUser{Name: authstate.Root, NoPassword: true, Roles: []string{authstate.Root}}
	locked := &kvdpb.AuthState{Enabled: true, Revision: 1, Users: []*kvdpb.AuthUser{root}}
	if _, err := f.Users(ctx, &kvdpb.StandbyUsersRequest{Session: b.Session, Users: locked}); err != nil {
		return fmt.Errorf("%w, and the standby cannot lock itself: %w", errSourceProtected, err)
	}
	f.cfg.Logger.Warn("the source has enabled authentication, so the standby rejects all clients until it has copied the source's users; " +
		"it needs credentials with the root role for that, such as --standby-user and --standby-password-file")
	return nil
}

var errExposed = errors.New("the source relies on client certificates, but any host could read this standby: " +
	"require certificates (--client-cert-auth, or a tenant's client CA), or enable authentication before it becomes a standby")

// checkAccess refuses to copy keys that only certificates protect at the source into a cluster that
// any host can read. users is set if the source has authentication enabled.
func (f *Follower) checkAccess(from *connection, users bool) error {
	v := f.view()
	if users || !from.certified || !f.own.Exposed() || v.Auth.Enabled() && !v.Standby().GetBeganWithoutAuth() {
		return nil
	}
	return source.Final(errExposed)
}

// CheckClient rejects the clients of a standby that has become exposed after it has passed
// checkAccess, for example by a restart with other settings.
func (f *Follower) CheckClient(ctx context.Context) error {
	if f.view().Standby().GetFollower().GetCertified() && f.open() && f.own.Exposed() && !reqctx.IsAdministrator(ctx) {
		return status.Errorf(codes.FailedPrecondition, "kvd: %v", errExposed)
	}
	return nil
}
