package server

import (
	"context"
	"path/filepath"
	"time"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature/diagnostics"
	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/shard"
)

// openInsight builds the components that record and report how the cluster is used.
func (c *service) openInsight() {
	cfg := usage.Config{Member: c.Identity.Member, Logger: c.Log.Named("api")}
	if c.Tenant == nil { // tenants get no files, because 1,000 tenants would write 1,000 files each minute
		cfg.HeatFile, cfg.SlowFile = filepath.Join(c.Dir, datadir.HeatName), filepath.Join(c.Dir, datadir.SlowName)
	}
	c.usage = usage.New(cfg)
	c.insight = diagnostics.New(diagnostics.Config{
		Member: c.Identity.Member, View: c.Placement.View, Alive: c.Alive, Conn: c.Conn,
		Store: c.Manager.Store, Quarantined: c.Quarantined,
		Watches: c.Hub.States, Slowest: c.slowest,
		Activity: c.usage.Activity, Heat: c.usage.HeatReport, Pace: c.usage.PaceReport, Limits: c.limits.Limiter().States,
	})
	c.insight.Register(c.Mesh.Registrar())
}

// slowest returns the slowest recent writes of the shards that this member owns.
func (c *service) slowest(now time.Time) (all []logging.SlowestEntry[shard.SlowWrite]) {
	c.Manager.Each(func(r *shard.Replica) bool {
		all = append(all, r.Slowest(now)...)
		return true
	})
	return all
}

// measureEvery is how often the request counters of the replicas are sampled.
const measureEvery = 2 * time.Second

// measureTraffic updates the request rates of the replicas until ctx is canceled.
func (c *service) measureTraffic(ctx context.Context) {
	for range timeutil.Every(ctx, measureEvery) {
		now := time.Now()
		c.Manager.Each(func(r *shard.Replica) bool {
			r.Measure(now)
			return true
		})
	}
}
