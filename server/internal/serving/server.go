package serving

import (
	"context"
	"crypto/tls"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/api/usage"
	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/server/archiver"
	"github.com/kvd-io/kvd/server/compactor"
	"github.com/kvd-io/kvd/server/condition"
	"github.com/kvd-io/kvd/server/insight"
	"github.com/kvd-io/kvd/server/integrity"
	"github.com/kvd-io/kvd/server/internal/cluster"
	"github.com/kvd-io/kvd/server/internal/lasting"
	"github.com/kvd-io/kvd/server/internal/tenants"
	"github.com/kvd-io/kvd/server/limits"
	"github.com/kvd-io/kvd/server/safety"
	"github.com/kvd-io/kvd/server/space"
)

// ClientGrace is how long running requests may continue once the member is stopping.
const ClientGrace = time.Second

// Hosted is what only the host cluster has. It is zero for a tenant.
type Hosted struct {
	Tenants *tenants.Tenants
	// TLS configures the client port. It may be nil.
	TLS *tls.Config
}

// Server is a cluster with its client API and operator features. Closing the cluster closes them.
type Server struct {
	*cluster.Cluster
	API    *api.Server
	Safety *safety.Safety
	Space  *space.Guard

	hosted Hosted
	// tenant is nil for the host cluster.
	tenant *tenant
	// pending records how long each operation has been at its current step.
	pending   lasting.Set[pendingStep]
	backup    *backup.Saver
	archiver  *archiver.Archiver
	compactor *compactor.Compactor
	integrity *integrity.Checker
	condition *condition.Condition
	usage     *usage.Recorder
	insight   *insight.Insight
	limits    *limits.Limits
	storage   *storage
}

// Open builds the API and the features of a cluster that has not started. After an error, the
// caller closes the cluster.
func Open(of *cluster.Cluster, hosted Hosted) (*Server, error) {
	c := &Server{Cluster: of, hosted: hosted, storage: &storage{replicas: of.Manager, stores: of.Stores}}
	if c.Tenant != nil {
		c.tenant = newTenant(c)
	}
	c.openSafety()
	for _, step := range []func() error{c.openBackup, c.openMaintenance, c.openAPI} {
		if err := step(); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// Start starts the cluster and the features that run before it is ready.
func (c *Server) Start() {
	c.Cluster.Start()
	c.compactor.Start()
	c.integrity.Start()
}

// StartProbes starts the disk space checks and the metrics port of the host cluster. Probes may
// query a member that is not ready yet.
func (c *Server) StartProbes() error {
	c.Space.Start()
	return c.API.StartMetrics()
}

// Verify runs the initial corruption check, if it is enabled.
func (c *Server) Verify(ctx context.Context) error {
	if c.Config.InitialCorruptCheck() {
		if err := c.integrity.Verify(ctx); err != nil {
			return fmt.Errorf("check this member's data: %w", err)
		}
	}
	return nil
}

// Serve starts the client ports and the background loops of the host cluster.
func (c *Server) Serve() error {
	if err := c.API.Start(); err != nil {
		return fmt.Errorf("serve clients: %w", err)
	}
	ready := func(ctx context.Context) {
		c.Safety.BecomeReady(ctx)
		c.Safety.RecheckWhenPromoted(ctx)
	}
	for _, loop := range append(c.loops(), ready, c.Safety.Watch, c.watchOperations) {
		c.Go(loop)
	}
	return nil
}

// loops returns the background loops that every cluster has. Each runs until its context ends.
func (c *Server) loops() []func(context.Context) {
	return []func(context.Context){c.Operations.Balancer().Run, c.measure, c.archiver.Run, c.yieldHistory}
}

// Requests returns the number of client requests that this member has served.
func (c *Server) Requests() uint64 { return c.usage.Work().Requests }

// HandOver stops the client API, calls clientsGone, and transfers this member's work to the others.
func (c *Server) HandOver(clientsGone func()) {
	c.Cluster.HandOver(func() {
		c.API.Stop(ClientGrace)
		clientsGone()
		c.archiver.Flush(context.Background())
	})
}
