package server

import (
	"math"
	"time"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/feature/migrate"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/server/metrics"
)

func (c *Service) openAPI(r role) (err error) {
	flags, features := c.Config, c.features(r)
	for _, f := range features {
		c.periodic = append(c.periodic, f.Periodic...)
	}
	c.API, err = api.New(api.Config{
		Member: c.Identity.Member, Router: c.Router, Watcher: c.Hub, Auth: c.Auth, Level: c.Level, Features: features,
		Cluster: r.cluster, Membership: r.membership, CertificateNames: r.certificateNames, Tenancy: r.tenancy, Ports: r.ports, TLS: r.tls,
		Store: c.storage, Health: c.Health, Guard: c.Space, Limiter: c.limits.Limiter(), Usage: c.usage, Removed: c.Membership.Excluded,
		Leases:    &migrate.Leases{Manager: c.Leases, Placement: c.Placement},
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

func (c *Service) metricSources() metrics.Sources {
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
func (c *Service) leaseStats() metrics.LeaseStats {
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
