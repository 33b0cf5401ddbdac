package server

import (
	"context"
	"crypto/tls"
	"fmt"
	"math"
	"time"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/diagnostics"
	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/feature/health/integrity"
	"github.com/kvd-io/kvd/feature/migrate"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/server/metrics"
	"github.com/kvd-io/kvd/server/storage"
)

// maxClientGrace leaves time to transfer the shards within the 20 seconds that a shutdown may take.
const maxClientGrace = 3 * time.Second

// clientGrace returns how long running requests may continue once the member is stopping. It grows
// with the election timeout, because requests take longer on slow links and disks.
func clientGrace(election time.Duration) time.Duration {
	return min(timeutil.ScaleTimeout(time.Second, election), maxClientGrace)
}

// hostComponents holds the components that only the host cluster has. It is zero for a tenant.
type hostComponents struct {
	Tenants *tenant.Tenants
	// TLS configures the client port. It may be nil.
	TLS *tls.Config
	// Recovery is the feature behind kvctl recover.
	Recovery feature.Feature
}

// service is a cluster with its client API and operator features. Closing the cluster closes them.
type service struct {
	*cluster.Cluster
	*clusterHealth
	API   *api.Server
	Space *space.Guard

	// tenant is nil for the host cluster.
	tenant    *tenantRole
	storage   *storage.Storage
	backups   *clusterBackups
	compactor *compactor
	integrity *integrity.Checker
	usage     *usage.Recorder
	insight   *diagnostics.Insight
	limits    *rateLimits
	follower  *migrate.Follower
	// periodic are the periodic loops of all features.
	periodic []feature.Loop
}

// openService builds the API and the features of a cluster that has not started. After an error,
// the caller closes the cluster.
func openService(of *cluster.Cluster, hosted hostComponents) (c *service, err error) {
	c = &service{Cluster: of}
	var r role
	if of.Tenant != nil {
		c.tenant = newTenantRole(of)
		r = c.tenant.role()
	} else if r, err = hostRole(of, hosted); err != nil {
		return nil, err
	}
	if c.backups, err = openBackups(of); err != nil {
		return nil, err
	}
	c.storage = storage.Open(of, r.cluster)
	c.Space = c.storage.Guard
	if err := c.openMaintenance(); err != nil {
		return nil, err
	}
	c.openLimits()
	c.openInsight()
	c.openStandby(r)
	c.clusterHealth = openHealth(of, healthSources{
		Storage: c.storage, Usage: c.usage, Backup: c.backups.Archiver.Describe, Tenants: hosted.Tenants, HostAlarms: r.hostAlarms,
		Unchecked: c.integrity.Unchecked, Standby: c.follower.Report,
	})
	if err := c.openAPI(r); err != nil {
		return nil, err
	}
	return c, nil
}

// Start starts the cluster and the features that run before it is ready.
func (c *service) Start() {
	c.Cluster.Start()
	c.GoAfterBarrier(func(context.Context) {
		c.compactor.Start()
		c.integrity.Start()
	})
}

// StartProbes starts the host cluster's disk space checks and metrics port. They start early,
// because health probes may query a member that is not ready yet.
func (c *service) StartProbes() error {
	c.Space.Start()
	return c.API.StartMetrics()
}

// Verify runs the initial corruption check, if it is enabled.
func (c *service) Verify(ctx context.Context) error {
	if c.Config.InitialCorruptCheck() {
		if err := c.integrity.Verify(ctx); err != nil {
			return fmt.Errorf("check this member's data: %w", err)
		}
	}
	return nil
}

// Serve starts the client ports and the background loops of the host cluster.
func (c *service) Serve() error {
	if err := c.API.Start(); err != nil {
		return fmt.Errorf("serve clients: %w", err)
	}
	for _, loop := range c.periodic {
		c.Go(loop)
	}
	c.Go(c.follower.Run)
	return nil
}

// HandOver stops the client API, calls clientsGone, and transfers this member's work to the others.
func (c *service) HandOver(clientsGone func()) {
	c.Cluster.HandOver(func() {
		c.API.Stop(clientGrace(c.Config.ElectionTimeout))
		clientsGone()
		c.backups.Archiver.Flush(context.Background())
	})
}

func (c *service) openAPI(r role) (err error) {
	flags, features := c.Config, c.features(r)
	for _, f := range features {
		c.periodic = append(c.periodic, f.Periodic...)
	}
	replacement := &migrate.Replacement{Placement: c.Placement, Level: c.Level}
	c.API, err = api.New(api.Config{
		Member: c.Identity.Member, Router: c.Router, Watcher: c.Hub, Auth: c.Auth, Level: c.Level, Features: features,
		Cluster: r.cluster, Membership: r.membership, CertificateNames: r.certificateNames, Tenancy: r.tenancy, Ports: r.ports, TLS: r.tls,
		Store: c.storage, Health: c.clusterHealth, Guard: c.Space, Limiter: c.limits.Limiter(), Usage: c.usage, Removed: c.Membership.Excluded,
		Leases: &migrate.Leases{Manager: c.Leases, Replacement: replacement}, Replacement: replacement,
		Snapshots: migrate.Snapshots{Saver: c.backups.Saver, View: c.Placement.View},

		Gateway: flags.EnableGRPCGateway, CORS: flags.CORS, HostWhitelist: flags.HostWhitelist,
		MaxRequestBytes: flags.MaxRequestBytes, MaxTxnOps: flags.MaxTxnOps, MaxConcurrentStreams: flags.MaxConcurrentStreams,
		KeepAliveMinTime: flags.GRPCKeepAliveMinTime, KeepAliveInterval: flags.GRPCKeepAliveInterval,
		KeepAliveTimeout: flags.GRPCKeepAliveTimeout, ElectionTimeout: flags.ElectionTimeout, RequestTimeout: flags.RequestTimeout(),
		SlowRequest: flags.WarningUnaryRequestDuration, Histograms: flags.Metrics == "extensive",
		Calls: c.Host.Tracing, Logger: c.Log.Named("api"),
	})
	if err == nil {
		c.OnClose(func() { c.API.Stop(0) })
		c.Operations.Balancer().CountClients(c.API.KVRequests)
	}
	return err
}

func (c *service) metricSources() metrics.Sources {
	return metrics.Sources{
		Member: c.Identity.Member, Raft: c.Host.Raft.Stats, Stores: c.storage.EngineStats, Peers: c.Mesh.Peers,
		Links: c.Router.Stats, Ranges: c.Router.Ranges, Watches: c.Hub.Stats, Leases: c.leaseStats, Limits: c.limits.Limiter().States,
		View: c.Placement.View, Counters: c.Placement.Counters(), Replicas: c.Manager.Each, LeaderChanges: c.LeaderChanges,
		Integrity: func() (compared, differed uint64) { s := c.integrity.Stats(); return s.Compared, s.Differed },
		Ballast:   c.Host.Disks.BallastBytes, Descriptors: c.Host.Descriptors.Stats, Corrupt: c.Manager.CorruptCount,
		Fragile: c.Safety.Fragile, Certificates: c.Certificates, Archiver: c.backups.Archiver.Describe,
		Applied: func() uint64 { return c.Progress().Applied },
	}
}

// leaseStats converts the lease manager's counters for package metrics.
func (c *service) leaseStats() metrics.LeaseStats {
	s := c.Leases.Stats()
	bounded := len(s.TTL) - 1
	ttls := timeutil.HistogramSnapshot{
		Count: s.TTL[bounded], Bounds: make([]time.Duration, bounded), Cumulative: s.TTL[:bounded],
		// A few leases with the maximum TTL would overflow a Duration.
		Sum: time.Duration(min(s.TTLSum, int64(math.MaxInt64/time.Second))) * time.Second,
	}
	for i := range bounded {
		ttls.Bounds[i] = time.Second << i
	}
	return metrics.LeaseStats{Granted: s.Granted, Revoked: s.Revoked, Renewed: s.Renewed, Expired: s.Expired, TTLs: ttls}
}

// openMaintenance builds automatic compaction and the corruption checks.
func (c *service) openMaintenance() error {
	period, revisions, err := c.Config.AutoCompaction()
	if err != nil {
		return err
	}
	c.compactor = newCompactor(compactorConfig{
		Period: period, Revisions: revisions, Owner: c.Placement.Serving,
		Current: func(ctx context.Context) (int64, error) {
			g, err := c.Placement.Current(ctx)
			return g.First, err
		},
		Compact: func(ctx context.Context, revision int64) error {
			err := c.Space.Change()
			if err == nil {
				_, err = c.Placement.Compact(ctx, revision)
			}
			return err
		},
		Logger: c.Log.Named("compactor"),
	})
	c.OnClose(c.compactor.Close)
	c.integrity = integrity.New(integrity.Config{
		Member: c.Identity.Member, Replicas: c.Manager,
		Descriptor: func(id uint64) *kvdpb.Descriptor { return c.Placement.Map().ByID(id) },
		Live:       func() []*kvdpb.Descriptor { return c.Placement.Map().Live() },
		Conn:       c.Conn,
		Compacted:  func() int64 { return c.Placement.View().CompactRevision },
		Alarms:     c.Placement, Placement: c.Placement, Period: c.Config.CorruptCheckPeriod(), Logger: c.Log.Named("integrity"),
	})
	c.integrity.Register(c.Mesh.Registrar())
	c.OnClose(c.integrity.Close)
	return nil
}
