package serving

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/shard"
)

// measureEvery is how often it is looked how much the replicas serve.
const measureEvery = 2 * time.Second

// measure takes note of what the replicas serve, for who asks for rates, until ctx ends.
func (c *Server) measure(ctx context.Context) {
	tick := time.NewTicker(measureEvery)
	defer tick.Stop()
	for {
		now := time.Now()
		c.Manager.Each(func(r *shard.Replica) bool {
			r.Measure(now)
			return true
		})
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
