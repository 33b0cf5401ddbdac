package chaos

import (
	"context"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/traffic"
)

// spreadOwners transfers the shards of the test keys to the members, round-robin. A transfer sets
// the shard's preferred owner, so the scheduler keeps this placement.
func (r *round) spreadOwners(ctx context.Context) error {
	placed := map[uint64]bool{}
	return probe.Until(ctx, 100*time.Millisecond, func(ctx context.Context) error {
		for i := range traffic.Keys {
			key := traffic.Key(i)
			shard := r.shardOf(ctx, key)
			if shard == nil {
				return fmt.Errorf("cannot find the shard of %s", key)
			}
			if placed[shard.Id] {
				continue
			}
			to := r.cluster.Members[len(placed)%len(r.cluster.Members)]
			if err := r.transfer(ctx, key, to); err != nil {
				return fmt.Errorf("transfer shard %d to %s: %w", shard.Id, to.Name, err)
			}
			placed[shard.Id] = true
		}
		return nil
	})
}
