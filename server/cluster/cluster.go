package cluster

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/feature/health/events"
	"github.com/kvd-io/kvd/feature/health/fitness"
	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/multiraft/peer/peercall"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/server/host"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/manager"
	"github.com/kvd-io/kvd/version"
	"github.com/kvd-io/kvd/watch"
)

// Timeouts of the shutdown.
const (
	// drainTimeout limits each handover step of a shutdown: transferring this member's shards, and
	// then the sequencer, to other members.
	drainTimeout = 5 * time.Second
	// farewellTimeout limits how long a stopping member waits for the requests that other members
	// have sent to it to finish.
	farewellTimeout = time.Second
	// stopTimeout limits the wait for the replicas to stop. A cluster that may be reopened in the
	// same process (a tenant) then waits up to lastStopTimeout more for replicas that are still
	// running.
	stopTimeout     = 5 * time.Second
	lastStopTimeout = time.Minute
)

// Cluster is this member's part of the data path of one cluster. Its exported fields do not change
// after Open. Components that are built on a Cluster add their shutdown steps to its CloseStack.
type Cluster struct {
	host.CloseStack
	Options
	Host *host.Host
	// Config is the host's configuration. If Options has the same setting, the value in Options
	// takes precedence.
	Config *config.Config

	// The components, in the order of their construction.
	Calls      *peercall.Endpoint
	EventLog   *eventlog.Log
	Placement  *placement.Node
	Events     *events.Node
	Membership *Membership
	Auth       *auth.Service
	Reports    *poll.Reports
	Fitness    *fitness.Member
	Router     *router.Router
	Hub        *watch.Hub
	Leases     *lease.Manager
	Manager    *manager.Manager
	Operations *admin.Operations

	replicas   replicaTable
	hooks      hooks
	leadership leadership
	ledger     crossshard.Ledger
}

// Open builds the data path and starts the local replica of the placement group. It does not wait
// for other members.
func Open(h *host.Host, opts Options) (*Cluster, error) {
	c := &Cluster{CloseStack: host.CloseStack{Log: opts.Logger}, Options: opts, Host: h, Config: h.Config}
	for _, step := range []func() error{c.openPlacement, c.openAuth, c.openShards} {
		if err := step(); err != nil {
			c.Close()
			return nil, err
		}
	}
	return c, nil
}

func (c *Cluster) openAuth() (err error) {
	c.Auth, err = auth.NewService(auth.Config{
		Placement: c.Placement, Token: c.AuthToken, TokenTTL: time.Duration(c.Config.AuthTokenTTL) * time.Second,
		BcryptCost: int(c.Config.BcryptCost), ClientCertAuth: c.ClientCertAuth,
		RequestTimeout: c.Config.RequestTimeout(), Logger: c.Log.Named("auth"),
	})
	if err == nil {
		c.OnClose(c.Auth.Close)
	}
	return err
}

// Start starts the placement node. The shard replicas start after the startup barrier.
func (c *Cluster) Start() {
	c.Placement.Start()
	var level version.Level
	var sequencer uint64
	c.OnClose(c.Placement.Subscribe(func(v *clusterstate.View) {
		c.Manager.Wake()
		c.Router.MapChanged()
		c.Hub.MapChanged()
		c.Auth.Changed()
		if own := v.Ownership; own.Member != sequencer {
			if sequencer != 0 && own.Member == c.Identity.Member && own.Incarnation == c.Identity.Incarnation {
				claim := &kvdpb.AnnouncedClaim{Shard: placement.Shard, Epoch: own.Epoch}
				if own.MustWait {
					claim.Failed = sequencer
				}
				c.Router.Claimed(claim)
			}
			sequencer = own.Member
		}
		if v.Level() != level {
			level = v.Level()
			c.Manager.Each(func(r *shard.Replica) bool {
				r.LevelRaised()
				return true
			})
		}
	}))
	c.GoAfterBarrier(func(context.Context) { c.Manager.Start() })
}

// GoAfterBarrier is like Go, but runs f only once the cluster has passed the startup barrier (see
// package version).
func (c *Cluster) GoAfterBarrier(f func(context.Context)) {
	c.Go(func(ctx context.Context) {
		if c.Placement.AwaitOldest(ctx) == nil {
			f(ctx)
		}
	})
}

// Level returns the cluster's compatibility level as this member has applied it.
func (c *Cluster) Level() version.Level { return c.Placement.View().Level() }

// HandOver transfers this member's shards and the sequencer to other members, if they accept them.
// It first announces the shutdown to the other members, then calls stopClients, and only then
// starts the transfers.
func (c *Cluster) HandOver(stopClients func()) {
	c.Placement.Stopping()
	c.Hub.StopFeeding()
	stopClients()
	c.WithTimeout(drainTimeout, "release this member's shards", c.Manager.Drain)
	c.WithTimeout(drainTimeout, "release the sequencer", c.Placement.Release)
	// Drain again: a shard transfer to this member may have been in flight when the member
	// announced its shutdown.
	c.WithTimeout(drainTimeout, "release this member's shards", c.Manager.Drain)
	c.WithTimeout(farewellTimeout, "take leave of the other members", c.Router.Farewell)
}
