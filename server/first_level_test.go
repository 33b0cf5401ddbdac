package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/version"
)

// TestNewClusterServesAtItsLevel: requests that need a level must work as soon as a member is
// healthy.
func TestNewClusterServesAtItsLevel(t *testing.T) {
	c := newCluster(t, 1)
	defer c.stop(0)
	c.startWith(t, func(cfg *config.Config) { cfg.RaiseTo = version.Settled }, 0)
	require.Equal(t, version.Settled, c.members[0].cluster.Level())
}
