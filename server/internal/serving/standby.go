package serving

import (
	"context"
	"crypto/rand"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/feature"
	"github.com/kvd-io/kvd/internal/feature/standbyadmin"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/server/standby"
	"github.com/kvd-io/kvd/version"
)

// caughtUpTimeout is how long a cutover waits for the members to apply it.
const caughtUpTimeout = 2 * time.Second

// standby returns the standby feature, which is empty if the cluster is held below the level that a
// standby needs.
func (c *Server) standby() feature.Feature {
	if c.Config.RaiseTo < version.Level2 {
		return feature.Feature{}
	}
	return standbyadmin.New(standby.New(standby.Config{
		Placement: c.Placement, Router: c.Router, Take: c.Leases.Take, Room: c.Space.Grow, CaughtUp: c.allCaughtUp,
		Secret: func() ([]byte, error) {
			secret := make([]byte, authstate.SecretBytes)
			_, err := rand.Read(secret)
			return secret, err
		},
		Logger: c.Log.Named("standby"),
	}))
}

// allCaughtUp waits until all members have applied the cluster state. Members that do not respond
// in time apply it later.
func (c *Server) allCaughtUp(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, caughtUpTimeout)
	defer cancel()
	if err := c.Placement.AllCaughtUp(ctx); err != nil {
		c.Log.Warn("some members have not learned of the cutover yet", zap.Error(err))
	}
}
