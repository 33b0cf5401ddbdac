package serving

import (
	"context"
	"math"
	"net"
	"time"

	"go.uber.org/zap/zapcore"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/internal/histogram"
	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/server/metrics"
)

// openAPI makes what serves clients.
func (c *Server) openAPI() (err error) {
	live := &liveness{replicas: c.Manager, raft: c.Host.Raft, disks: c.Host.Disks}
	c.openLimits()
	c.openInsight()
	c.openCondition()
	cfg := api.Config{
		Member: c.Identity.Member, Router: c.Router, Watcher: c.Hub, Leases: c.Leases, Storage: c.storage.sum, Snapshots: c.backup,
		Defragment: c.defragment,
		Cluster:    c.Placement, Membership: c.Membership, Operations: c.Operations, ForceRemove: c.Placement.ForceRemoveMember,
		Versions: c.Placement.Levels, Level: c.Level, Alive: c.Alive,
		SafeToStop: c.Safety.SafeToStop, Ready: c.Safety.Ready, ReadsHere: live.readsHere, Progresses: live.progresses,
		ShardsServed: (&shardHealth{c: c}).check,
		Sequenced:    func(ctx context.Context) error { _, err := c.Placement.Current(ctx); return err },
		Tree:         c.Router.Tree, Past: past{c.Router, c.Placement.View}, Undoer: c.Router,
		Space: c.insight.Space, Heat: c.insight.Heat, Pace: c.insight.Pace, Requests: c.insight.Requests, Watches: c.insight.Watches,
		Limits: limitService{c.Operations, c.insight}, Limiter: c.limits.Limiter(),
		Tenancy: api.Tenancy{Room: c.Host.Responses, Memory: c.Memory, Bulk: c.Bulk}, Logger: c.Log.Named("api"),
		MaxRequestBytes: c.Config.MaxRequestBytes, MaxTxnOps: c.Config.MaxTxnOps, MaxConcurrentStreams: c.Config.MaxConcurrentStreams,
		KeepAliveMinTime: c.Config.GRPCKeepAliveMinTime, KeepAliveInterval: c.Config.GRPCKeepAliveInterval, KeepAliveTimeout: c.Config.GRPCKeepAliveTimeout,
		Usage: c.usage, Split: c.Operations.Split,
		Guard: c.Space, ElectionTimeout: c.Config.ElectionTimeout, RequestTimeout: c.Config.RequestTimeout(),
		SlowRequest: c.Config.WarningUnaryRequestDuration,
		Auth:        c.Auth,
		Standby:     c.standbyService(),
		Gateway:     c.Config.EnableGRPCGateway, CORS: c.Config.CORS, HostWhitelist: c.Config.HostWhitelist, Console: c.Config.EnableConsole,
		Debug: c.Log.Core().Enabled(zapcore.DebugLevel), Histograms: c.Config.Metrics == "extensive",
		// Users by the common names of certificates exist once users do.
		CertificateNames: func() bool { return c.ClientCertAuth && c.Placement.Auth().Enabled() },
		Calls:            c.Host.Tracing,
	}
	if c.tenant != nil {
		c.tenant.restrictAPI(&cfg)
	} else if err := c.addHostAPI(&cfg); err != nil {
		return err
	}
	if c.API, err = api.New(cfg); err != nil {
		return err
	}
	c.OnClose(func() { c.API.Stop(0) })
	return nil
}

func (c *Server) metricSources() metrics.Sources {
	return metrics.Sources{
		Member: c.Identity.Member, Raft: c.Host.Raft.Stats, Stores: c.Host.Engine.Stats, Peers: c.Mesh.Peers, Links: c.Router.Stats, Ranges: c.Router.Ranges, Watches: c.Hub.Stats,
		View: c.Placement.View, Counters: c.Placement.Counters(), Replicas: c.Manager.Each, LeaderChanges: c.LeaderChanges, Leases: c.leaseStats,
		Integrity: func() (compared, differed uint64) { s := c.integrity.Stats(); return s.Compared, s.Differed },
		Ballast:   c.Host.Disks.BallastBytes, Descriptors: c.Host.Descriptors.Stats, Damaged: c.Manager.Damaged, Fragile: c.Safety.Fragile, Certificates: c.certificates,
		Archiver: c.archiver.Describe, Limits: c.limits.Limiter().States,
	}
}

// openClientPorts opens all ports that clients, browsers and monitoring use.
func (c *Server) openClientPorts() ([]api.Port, error) {
	split := len(c.Config.ListenClientHTTPURLs) > 0
	var ports []api.Port
	for _, kind := range []struct {
		open func() ([]config.Listener, error)
		port api.Port
		// share turns away what there are no file descriptors for.
		share func(net.Listener) net.Listener
	}{
		{c.Config.ListenClients, api.Port{GRPC: true, HTTP: !split}, c.Host.Descriptors.Clients},
		{c.Config.ListenClientHTTP, api.Port{HTTP: true}, c.Host.Descriptors.Clients},
		{c.Config.ListenMetrics, api.Port{Metrics: true}, c.Host.Descriptors.Monitors},
	} {
		opened, err := kind.open()
		if err != nil {
			return nil, err
		}
		for i := range opened {
			l := &opened[i]
			c.OnClose(func() { _ = l.Close() }) // the API closes it first where it came to serve
			port := kind.port
			port.Listener, port.Secure, port.Plain = kind.share(l.Listener), l.Secure(), l.Either
			ports = append(ports, port)
		}
	}
	return ports, nil
}

// leaseStats are the lease manager's counts in the words of package metrics.
func (c *Server) leaseStats() metrics.LeaseStats {
	s := c.Leases.Stats()
	bounded := len(s.TTL) - 1
	ttls := histogram.Snapshot{
		Count: s.TTL[bounded], Bounds: make([]time.Duration, bounded), Cumulative: s.TTL[:bounded],
		// A few leases of the longest time fill a Duration.
		Sum: time.Duration(min(s.TTLSum, int64(math.MaxInt64/time.Second))) * time.Second,
	}
	for i := range bounded {
		ttls.Bounds[i] = time.Second << i
	}
	return metrics.LeaseStats{Granted: s.Granted, Revoked: s.Revoked, Renewed: s.Renewed, Expired: s.Expired, TTLs: ttls}
}
