package server

import (
	"context"
	"crypto/tls"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/diagnostics"
	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/feature/health/integrity"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/server/storage"
)

// maxClientGrace leaves time to transfer the shards within the 20 seconds that a shutdown may take.
const maxClientGrace = 3 * time.Second

// ClientGrace returns how long running requests may continue once the member is stopping. It grows
// with the election timeout, because requests take longer on slow links and disks.
func ClientGrace(election time.Duration) time.Duration {
	return min(timeutil.ScaleTimeout(time.Second, election), maxClientGrace)
}

// Hosted holds the components that only the host cluster has. It is zero for a tenant.
type Hosted struct {
	Tenants *tenant.Tenants
	// TLS configures the client port. It may be nil.
	TLS *tls.Config
	// Recovery is the feature behind kvctl recover.
	Recovery feature.Feature
}

// Service is a cluster with its client API and operator features. Closing the cluster closes them.
type Service struct {
	*cluster.Cluster
	*Health
	API   *api.Server
	Space *space.Guard

	// tenant is nil for the host cluster.
	tenant    *tenantRole
	storage   *storage.Storage
	backups   *Backups
	compactor *Compactor
	integrity *integrity.Checker
	usage     *usage.Recorder
	insight   *diagnostics.Insight
	limits    *Limits
	// periodic are the periodic loops of all features.
	periodic []feature.Loop
}

// OpenService builds the API and the features of a cluster that has not started. After an error,
// the caller closes the cluster.
func OpenService(of *cluster.Cluster, hosted Hosted) (c *Service, err error) {
	c = &Service{Cluster: of}
	var r role
	if of.Tenant != nil {
		c.tenant = newTenant(of)
		r = c.tenant.role()
	} else if r, err = hostRole(of, hosted); err != nil {
		return nil, err
	}
	if c.backups, err = OpenBackups(of); err != nil {
		return nil, err
	}
	c.storage = storage.Open(of, r.cluster)
	c.Space = c.storage.Guard
	if err := c.openMaintenance(); err != nil {
		return nil, err
	}
	c.openLimits()
	c.openInsight()
	c.Health = OpenHealth(of, HealthSources{
		Storage: c.storage, Usage: c.usage, Backup: c.backups.Archiver.Describe, Tenants: hosted.Tenants, HostAlarms: r.hostAlarms,
		Unchecked: c.integrity.Unchecked,
	})
	if err := c.openAPI(r); err != nil {
		return nil, err
	}
	return c, nil
}

// Start starts the cluster and the features that run before it is ready.
func (c *Service) Start() {
	c.Cluster.Start()
	c.GoAfterBarrier(func(context.Context) {
		c.compactor.Start()
		c.integrity.Start()
	})
}

// StartProbes starts the host cluster's disk space checks and metrics port. They start early,
// because health probes may query a member that is not ready yet.
func (c *Service) StartProbes() error {
	c.Space.Start()
	return c.API.StartMetrics()
}

// Verify runs the initial corruption check, if it is enabled.
func (c *Service) Verify(ctx context.Context) error {
	if c.Config.InitialCorruptCheck() {
		if err := c.integrity.Verify(ctx); err != nil {
			return fmt.Errorf("check this member's data: %w", err)
		}
	}
	return nil
}

// Serve starts the client ports and the background loops of the host cluster.
func (c *Service) Serve() error {
	if err := c.API.Start(); err != nil {
		return fmt.Errorf("serve clients: %w", err)
	}
	for _, loop := range c.periodic {
		c.Go(loop)
	}
	return nil
}

// HandOver stops the client API, calls clientsGone, and transfers this member's work to the others.
func (c *Service) HandOver(clientsGone func()) {
	c.Cluster.HandOver(func() {
		c.API.Stop(ClientGrace(c.Config.ElectionTimeout))
		clientsGone()
		c.backups.Archiver.Flush(context.Background())
	})
}
