package transfer

import (
	"fmt"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// placementShard is the shard ID of the placement group.
const placementShard = 1

// Subject names what is being copied, such as "shard 7 of tenant a".
func Subject(c *kvdpb.ReplicaCopy) string {
	what := fmt.Sprint("shard ", c.Shard)
	if c.Shard == placementShard {
		what = "the cluster state"
	}
	if c.Tenant != "" {
		what += " of tenant " + c.Tenant
	}
	return what
}
