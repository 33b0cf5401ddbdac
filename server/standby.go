package server

import (
	"context"
	"crypto/rand"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/migrate"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// caughtUpTimeout is how long a migration's cutover waits for all members to apply it.
const caughtUpTimeout = 2 * time.Second

// standby returns the feature that lets this cluster be the destination of a migration.
func (c *service) standby(r role) feature.Feature {
	svc := migrate.NewStandby(migrate.Config{
		Placement: c.Placement, Router: c.Router, Take: c.Leases.Take, CheckSpace: c.Space.Grow, CaughtUp: c.allCaughtUp,
		Secret: func() ([]byte, error) {
			secret := make([]byte, authstate.SecretBytes)
			_, err := rand.Read(secret)
			return secret, err
		},
		Admission: &admission.Control{Tenant: r.tenancy.Bulk, Memory: r.tenancy.Memory}, AdmitUsers: c.tenant.admitUsers,
		BcryptCost: int(c.Config.BcryptCost), StreamRange: c.Router.RangeStream,
		CheckAuthDisable: r.tenancy.CheckAuthDisable, Logger: c.Log.Named("standby"),
	})
	f := migrate.NewService(standbyService{svc, c})
	f.Methods = append(f.Methods, migrate.RestoreMethods(&migrate.Restorer{
		Standby: svc, Send: c.Router.SendHistory, Leases: c.Leases.List,
	})...)
	f.Metrics = append(f.Metrics, migrate.Metrics{View: c.Placement.View})
	return f
}

// standbyService wraps migrate.Standby. Its Status method also reports this member's
// capabilities for a migration, such as the maximum request size and a tenant's limits.
type standbyService struct {
	*migrate.Standby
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
