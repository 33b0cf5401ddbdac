package server

import (
	"context"
	"crypto/rand"
	"path/filepath"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/migrate"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// caughtUpTimeout is how long a migration's cutover waits for all members to apply it.
const caughtUpTimeout = 2 * time.Second

// openStandby creates what lets this cluster be a standby or the destination of a restore.
func (c *service) openStandby(r role) {
	svc := migrate.NewStandby(migrate.Config{
		Placement: c.Placement, Router: c.Router, Take: c.Leases.Take, CheckSpace: c.Space.Grow, CaughtUp: c.allCaughtUp,
		Secret: func() ([]byte, error) {
			secret := make([]byte, authstate.SecretBytes)
			_, err := rand.Read(secret)
			return secret, err
		},
		Admission: &admission.Control{Tenant: r.tenancy.Bulk, Memory: r.tenancy.Memory}, AdmitUsers: c.tenant.admitUsers,
		BcryptCost: int(c.Config.BcryptCost), StreamRange: c.Router.RangeCopied,
		CheckAuthDisable: r.tenancy.CheckAuthDisable, Logger: c.Log.Named("standby"),
	})
	c.follower = migrate.NewFollower(svc, migrate.FollowerConfig{
		Leads: c.Placement.Serving, Changed: c.Placement.Changed, Conn: func() grpc.ClientConnInterface { return c.API.OwnConn("(standby)") },
		Sources: &c.Config.Standby, Tenant: c.Tenant != nil, Exposed: c.exposed, CheckRequest: r.tenancy.CheckRequest,
		Dir: filepath.Join(c.Dir, "standby"), AwaitTurn: c.Host.Snapshots.AcquireSource,
	})
	c.Auth.GuardStandby(c.follower.CheckClient)
}

// exposed implements migrate.FollowerConfig.Exposed.
func (c *service) exposed() bool {
	if c.Tenant == nil {
		return c.Config.AdmitsAnyHost()
	}
	t := c.Tenant()
	return len(t.ClientCa) == 0 && (t.Open || c.Config.AdmitsAnyHost())
}

// standby returns the feature that serves a standby's API.
func (c *service) standby() feature.Feature {
	f := migrate.NewService(standbyService{c.follower, c})
	f.Methods = append(f.Methods, migrate.RestoreMethods(&migrate.Restorer{
		Standby: c.follower.Standby, Send: c.Router.SendHistory, Leases: c.Leases.List,
	})...)
	f.Metrics = append(f.Metrics, c.follower)
	return f
}

// standbyService wraps migrate.Follower. Its Status method also reports this member's
// capabilities for a migration, such as the maximum request size and a tenant's limits.
type standbyService struct {
	*migrate.Follower
	server *service
}

// Status implements kvdpb.StandbyAdminServer.
func (s standbyService) Status(ctx context.Context, req *kvdpb.StandbyStatusRequest) (*kvdpb.StandbyStatus, error) {
	now, err := s.Standby.Status(ctx, req)
	if err != nil {
		return nil, err
	}
	now.Capabilities = &kvdpb.MigrationCapabilities{StopsRenewals: true, MaxRequestBytes: uint64(s.server.Config.MaxRequestBytes)}
	now.Capabilities.StopsReads = s.server.Level() >= version.Level11 // no member runs an older release
	if s.server.Tenant != nil {
		now.Capabilities.TenantLimits = s.server.Tenant().Limits
	}
	return now, nil
}

// allCaughtUp waits until all members have applied the cluster state. Members that do not respond
// in time apply it later.
func (c *service) allCaughtUp(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, caughtUpTimeout)
	defer cancel()
	if err := c.Placement.AllCaughtUp(ctx); err != nil {
		c.Log.Warn("some members have not learned of the cutover yet", zap.Error(err))
	}
}
