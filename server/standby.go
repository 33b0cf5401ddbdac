package server

import (
	"context"
	"crypto/rand"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/alarmid"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/standby"
	"github.com/kvd-io/kvd/version"
)

// caughtUpTimeout is how long who opens a standby waits for members to hear of it.
const caughtUpTimeout = 2 * time.Second

// standby tells whether the cluster follows another one, as far as this member has applied it.
func (c *Cluster) standby() bool { return c.placement.View().Standby() != nil }

// leasesStand tells whether no lease may end here: those of a standby are its source's, and those
// of a cluster whose writes were stopped for a move go on where its clients go.
func (c *Cluster) leasesStand() bool {
	return c.standby() || slices.ContainsFunc(c.placement.View().Alarms, func(a *kvdpb.Alarm) bool { return a.Member == alarmid.Fence })
}

// standbyService is what tools feed a standby through; nil where the cluster does not rise to the
// level that standbys need.
func (c *Cluster) standbyService() kvdpb.StandbyAdminServer {
	if c.cfg.RaiseTo < version.Level2 {
		return nil
	}
	return standby.New(standby.Config{
		Placement: c.placement, Router: c.router, Take: c.leases.Take, Room: c.space.Grow, CaughtUp: c.allCaughtUp,
		Secret: func() ([]byte, error) {
			secret := make([]byte, authstate.SecretBytes)
			_, err := rand.Read(secret)
			return secret, err
		},
		Logger: c.log.Named("standby"),
	})
}

// allCaughtUp returns when all members have applied what was decided, but for those that do not
// answer in time: they hear of it later.
func (c *Cluster) allCaughtUp(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, caughtUpTimeout)
	defer cancel()
	if err := c.placement.AllCaughtUp(ctx); err != nil {
		c.log.Warn("some members have not learned of the cutover yet", zap.Error(err))
	}
}
