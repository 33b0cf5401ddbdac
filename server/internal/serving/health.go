package serving

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
)

// healthRetry is the pause before a health check looks again at shards without an owner.
const healthRetry = 100 * time.Millisecond

// shardHealth checks that every shard has a serving owner that this member can reach. A check costs
// one message per member regardless of the number of shards, and concurrent checks share it.
type shardHealth struct {
	c      *Server
	flight singleflight.Group
}

func (h *shardHealth) check(ctx context.Context) error {
	select {
	case result := <-h.flight.DoChan("", func() (any, error) { return nil, h.await() }):
		return result.Err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// await waits for as long as a failover takes, as a read of the shard would.
func (h *shardHealth) await() error {
	ctx, cancel := context.WithTimeout(context.Background(), 3*h.c.Config.ElectionTimeout+time.Second)
	defer cancel()
	var verdict error
	for {
		infos, _, err := h.c.settledShards(ctx)
		if verdict != nil && ctx.Err() != nil {
			return verdict // the last survey was cut short
		}
		if verdict = err; err == nil {
			verdict = unserved(infos, h.c.Alive)
		}
		if verdict == nil || !pause.For(ctx, healthRetry) {
			return verdict
		}
	}
}

// unserved returns an error if a shard has no serving owner that is connected to this member.
func unserved(infos []router.ShardInfo, alive func(member uint64) bool) error {
	total := len(infos)
	infos = slices.DeleteFunc(infos, func(i router.ShardInfo) bool {
		return shard.Phase(i.Status.GetPhase()).Serves() && alive(i.Status.OwnerMember)
	})
	if len(infos) == 0 {
		return nil
	}
	return fmt.Errorf("%d of %d shards (for example, shard %d) have no serving owner that this member can reach; run `kvctl status`",
		len(infos), total, infos[0].Descriptor.Shard)
}
