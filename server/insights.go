package server

import (
	"path/filepath"
	"time"

	"github.com/kvd-io/kvd/api/usage"
	"github.com/kvd-io/kvd/backup/datadir"
	"github.com/kvd-io/kvd/internal/slowest"
	"github.com/kvd-io/kvd/server/insight"
	"github.com/kvd-io/kvd/shard"
)

// openInsight makes what tells how the cluster is used.
func (c *Cluster) openInsight() {
	cfg := usage.Config{Member: c.id.member, Logger: c.log.Named("api")}
	if c.raft.cluster == firstCluster { // a thousand tenants would write a thousand files each minute
		cfg.HeatFile, cfg.SlowFile = filepath.Join(c.dir, datadir.HeatName), filepath.Join(c.dir, datadir.SlowName)
	}
	c.usage = usage.New(cfg)
	c.insight = insight.New(insight.Config{
		Member: c.id.member, View: c.placement.View, Alive: c.alive,
		Conn:  c.conn,
		Store: c.manager.Store, Fenced: c.fenced,
		Watches: c.hub.States, Slowest: c.slowest,
		Activity: c.usage.Activity, Heat: c.usage.HeatReport, Pace: c.usage.PaceReport, Limits: c.limits.Limiter().States,
	})
	c.insight.Register(c.mesh.Registrar())
}

// slowest are the slowest writes of late that this member has served as the owner of shards.
func (c *Cluster) slowest(now time.Time) (all []slowest.Entry[shard.SlowWrite]) {
	c.manager.Each(func(r *shard.Replica) bool {
		all = append(all, r.Slowest(now)...)
		return true
	})
	return all
}
