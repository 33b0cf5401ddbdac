package serving

import (
	"context"
	"crypto/rand"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/standby"
	"github.com/kvd-io/kvd/version"
)

// caughtUpTimeout is how long who opens a standby waits for members to hear of it.
const caughtUpTimeout = 2 * time.Second

// standbyService is what tools feed a standby through; nil where the cluster does not rise to the
// level that standbys need.
func (c *Server) standbyService() kvdpb.StandbyAdminServer {
	if c.Config.RaiseTo < version.Level2 {
		return nil
	}
	return standby.New(standby.Config{
		Placement: c.Placement, Router: c.Router, Take: c.Leases.Take, Room: c.Space.Grow, CaughtUp: c.allCaughtUp,
		Secret: func() ([]byte, error) {
			secret := make([]byte, authstate.SecretBytes)
			_, err := rand.Read(secret)
			return secret, err
		},
		Logger: c.Log.Named("standby"),
	})
}

// allCaughtUp returns when all members have applied what was decided, but for those that do not
// answer in time: they hear of it later.
func (c *Server) allCaughtUp(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, caughtUpTimeout)
	defer cancel()
	if err := c.Placement.AllCaughtUp(ctx); err != nil {
		c.Log.Warn("some members have not learned of the cutover yet", zap.Error(err))
	}
}
