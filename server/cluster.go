package server

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/api/usage"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/server/archiver"
	"github.com/kvd-io/kvd/server/compactor"
	"github.com/kvd-io/kvd/server/condition"
	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/server/insight"
	"github.com/kvd-io/kvd/server/integrity"
	"github.com/kvd-io/kvd/server/limits"
	"github.com/kvd-io/kvd/server/operations"
	"github.com/kvd-io/kvd/server/safety"
	"github.com/kvd-io/kvd/server/space"
	"github.com/kvd-io/kvd/shard/manager"
	"github.com/kvd-io/kvd/watch"
)

const (
	// drainTimeout bounds the release of the shards, and then that of the
	// sequencer, when stopping.
	drainTimeout = 5 * time.Second
	// farewellTimeout bounds the end of what other members have asked for.
	farewellTimeout = time.Second
	// stopTimeout bounds the stopping of replicas after that.
	stopTimeout = 5 * time.Second
	// clientGrace is how long requests under way may still take once the member
	// is stopping.
	clientGrace = time.Second
)

// Cluster is this member's part of one etcd: the placement group, the shards that are here, and
// what serves them to clients.
type Cluster struct {
	site
	stops
	cfg *config.Config
	id  *identity
	// fail is told that the cluster cannot go on here.
	fail func(error)
	// arrive returns once it is certain that the member is who it should be, settled is called once
	// the cluster has answered. Both may be nil.
	arrive  func(context.Context) error
	settled func()
	// findZone asks others for the zone of a member that was given none; nil for nobody.
	findZone func(context.Context) (string, error)
	// began is when this run began.
	began time.Time
	// placed: there is a placement node, which raft may ask.
	placed atomic.Bool

	calls      *calls
	placement  *placement.Node
	leadership leadership
	hub        *watch.Hub
	manager    *manager.Manager
	operations *operations.Operations
	leases     *lease.Manager
	router     *router.Router
	auth       *auth.Service
	backup     *backup.Saver
	archiver   *archiver.Archiver
	api        *api.Server
	space      *space.Guard
	compactor  *compactor.Compactor
	integrity  *integrity.Checker
	condition  *condition.Condition
	safety     *safety.Safety
	usage      *usage.Recorder
	insight    *insight.Insight
	limits     *limits.Limits
	storage    *storage
	room       *shardRoom

	leaveOnce sync.Once
	// gone is closed once the member is no part of the cluster any more.
	gone chan struct{}
}

func clusterOf(cfg *config.Config, id *identity, log *zap.Logger, fail func(error)) *Cluster {
	return &Cluster{stops: stops{log: log}, cfg: cfg, id: id, fail: fail, began: time.Now(), gone: make(chan struct{})}
}

// run lets the parts loose on each other.
func (c *Cluster) run(context.Context) error {
	c.placement.Start()
	c.onClose(c.placement.Subscribe(func(*clusterstate.View) {
		c.manager.Wake()
		c.router.MapChanged()
		c.hub.MapChanged()
		c.auth.Changed()
	}))
	c.onClose(c.placement.Subscribe(tellLevel(c.manager)))
	c.manager.Start()
	c.space.Start()
	c.compactor.Start()
	c.integrity.Start()
	// Probes may look at a member that is not ready yet.
	return c.api.StartMetrics()
}

// becomeReady waits for the cluster, publishes this member and serves clients.
func (c *Cluster) becomeReady(ctx context.Context) error {
	if c.arrive != nil {
		if err := c.arrive(ctx); err != nil {
			return err
		}
	}
	if err := c.takePart(ctx); err != nil {
		return err
	}
	if c.settled != nil {
		c.settled()
	}
	if c.cfg.InitialCorruptCheck() {
		if err := c.integrity.Verify(ctx); err != nil {
			return fmt.Errorf("check this member's data: %w", err)
		}
	}
	if err := c.api.Start(); err != nil {
		return fmt.Errorf("serve clients: %w", err)
	}
	c.untilClosed(c.archiver.Run)
	c.untilClosed(c.safety.BecomeReady)
	c.untilClosed(c.safety.Watch)
	c.untilClosed(c.yieldHistory)
	c.log.Info("ready to serve client requests", zap.String("name", c.cfg.Name),
		zap.Strings("client-urls", c.cfg.AdvertiseClientURLs.StringSlice()))
	return nil
}

// takePart returns once this member has caught up with the cluster, which knows its name and client
// URLs by then.
func (c *Cluster) takePart(ctx context.Context) error {
	if _, err := c.placement.Current(ctx); err != nil {
		return fmt.Errorf("wait for the sequencer: %w", err)
	}
	// A member that has published itself has caught up, and may be made to vote.
	if err := c.placement.Barrier(ctx); err != nil {
		return fmt.Errorf("catch up with the cluster: %w", err)
	}
	if err := c.publish(ctx); err != nil {
		return fmt.Errorf("publish this member: %w", err)
	}
	if err := c.placement.Barrier(ctx); err != nil {
		return fmt.Errorf("catch up with the cluster: %w", err)
	}
	return nil
}

// handOver gives to other members what this one does for the cluster, as far as they take it.
func (c *Cluster) handOver() {
	c.placement.Stopping()
	told := c.tellStopCost()
	c.hub.StopFeeding()
	c.api.Stop(clientGrace)
	<-told
	c.bounded(drainTimeout, "release this member's shards", c.manager.Drain)
	c.bounded(drainTimeout, "release the sequencer", c.placement.Release)
	// A hand-over that had begun before the others heard of the stop may have come.
	c.bounded(drainTimeout, "release this member's shards", c.manager.Drain)
	c.bounded(farewellTimeout, "take leave of the other members", c.router.Farewell)
}
