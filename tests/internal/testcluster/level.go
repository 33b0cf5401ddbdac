package testcluster

import (
	"context"
	"fmt"
	"testing"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/version"
)

// AwaitNewestLevel waits until every member reports the newest settled compatibility level. A new
// or restored cluster already serves requests before it reaches that level, but until then it
// rejects the features of that level.
func AwaitNewestLevel(t testing.TB, c *cluster.Cluster) {
	t.Helper()
	for _, m := range c.Members {
		admin := kvdpb.NewShardAdminClient(Client(t, c, m).ActiveConnection())
		Eventually(t, func(ctx context.Context) error {
			resp, err := admin.Versions(ctx, &kvdpb.VersionsRequest{})
			if err == nil && resp.Level < uint32(version.Settled) {
				err = fmt.Errorf("%s is at level %d: %s", m.Name, resp.Level, resp.HeldBack)
			}
			return err
		})
	}
}
