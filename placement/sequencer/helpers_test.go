package sequencer

import (
	"testing"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// testInit returns the bootstrap entry of a cluster whose members have the IDs 1 to members.
func testInit(t testing.TB, members int, splitKeys ...string) *kvdpb.PlacementInit {
	t.Helper()
	return testutil.InitCluster(t, clusterstate.FirstShards, members, splitKeys...)
}
