package placement

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/version"
)

// The members of a cluster that was converted from etcd have recorded the incarnation ID already.
// Clients such as Patroni reject a lower term under the same cluster ID.
func TestConvertedClusterKeepsItsIdentity(t *testing.T) {
	bubble(t, 1, func(t *testing.T, c *cluster, ctx context.Context) {
		c.init = testInit(t, 1)
		c.init.Level, c.init.Incarnation, c.init.BaseTerm = uint32(version.Level10), 5, 700
		for range 2 {
			c.kill(1)
			n := c.boot(1)
			c.log.lead(1)
			c.current(ctx, 1)
			require.EqualValues(t, 5, n.View().Incarnation)
			require.Greater(t, n.Term(), uint64(700))
		}
	})
}
