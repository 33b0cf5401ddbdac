package serving

import (
	"context"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
)

const (
	// handOverIn is how long a look at the shards waits for those that are between two owners.
	handOverIn = 500 * time.Millisecond
	// ownerAgain is the first pause before it asks for them again.
	ownerAgain = 10 * time.Millisecond
)

// settledShards describes all shards for those who judge the cluster. A hand-over leaves a shard
// without an owner for a moment, which is no trouble, and among thousands there often is one.
func (c *Server) settledShards(ctx context.Context) ([]router.ShardInfo, uint64, error) {
	waiting, cancel := context.WithTimeout(ctx, handOverIn)
	defer cancel()
	infos, version, err := c.Router.ShardsBriefly(ctx)
	awaitOwners(waiting, infos, c.Alive, func(these []*kvdpb.Descriptor) []router.ShardInfo {
		newer, _, _ := c.Router.ShardsAmong(waiting, func([]*kvdpb.Descriptor) []*kvdpb.Descriptor { return these })
		return newer
	})
	return infos, version, err
}

// awaitOwners asks again for shards that nobody serves although all who have them run, and puts
// what their next owners say into infos, until ctx ends.
func awaitOwners(ctx context.Context, infos []router.ShardInfo, alive func(member uint64) bool, ask func([]*kvdpb.Descriptor) []router.ShardInfo) {
	served := func(info router.ShardInfo) bool { return shard.Phase(info.Status.GetPhase()).Serves() }
	down := func(r *kvdpb.Replica) bool { return !alive(r.Member) }
	for wait := ownerAgain; ; wait *= 2 {
		var at []int
		var again []*kvdpb.Descriptor
		for i, info := range infos {
			if !served(info) && !slices.ContainsFunc(info.Descriptor.Replicas, down) {
				at, again = append(at, i), append(again, info.Descriptor)
			}
		}
		if len(again) == 0 || !pause.For(ctx, min(wait, handOverIn/5)) {
			return
		}
		for i, info := range ask(again) {
			if served(info) {
				infos[at[i]].Status = info.Status
			}
		}
	}
}
