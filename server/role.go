package server

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap/zapcore"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/feature/diagnostics"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/server/metrics"
)

// role holds the parts of the client API's configuration that differ between the host cluster and a
// tenant.
type role struct {
	cluster          api.Cluster
	membership       api.Membership
	certificateNames func() bool
	tenancy          api.Tenancy
	shards           admin.ShardServiceConfig
	newCollector     func(metrics.Sources) *metrics.Collector
	// hostAlarms is set only for a tenant, and the remaining fields only for the host cluster.
	hostAlarms func() []*kvdpb.Alarm
	ports      []api.Port
	tls        *tls.Config
	features   []feature.Feature
}

// listedPlacement is a placement node with the member list that etcd's clients see.
type listedPlacement struct{ *placement.Node }

func (p listedPlacement) Members() []*kvdpb.Member { return p.ListedMembers() }

// hostOperations adds a check of the receiver's quota to an operator's moves.
type hostOperations struct {
	admin.ShardOperations
	c *cluster.Cluster
}

func (o hostOperations) Move(ctx context.Context, shard, from, to uint64, wait bool) (uint64, error) {
	if err := o.c.CheckReceiver(ctx, shard, to); err != nil {
		return 0, err
	}
	return o.ShardOperations.Move(ctx, shard, from, to, wait)
}

// hostRole opens the client ports and returns the API configuration of the host cluster.
func hostRole(c *cluster.Cluster, hosted hostComponents) (r role, err error) {
	tenants := hosted.Tenants
	r = role{
		cluster: listedPlacement{c.Placement}, membership: c.Membership, tls: hosted.TLS, newCollector: metrics.New,
		certificateNames: func() bool { return c.ClientCertAuth && c.Placement.Auth().Enabled() },
		shards: admin.ShardServiceConfig{
			Router: c.Router, Cluster: listedPlacement{c.Placement}, Alive: c.Alive,
			Operations: hostOperations{c.Operations, c}, SplitAt: c.Operations.Split,
			Remove: c.Membership.RemoveMember, ForceRemove: c.Placement.ForceRemoveMember,
		},
		tenancy: api.Tenancy{Responses: c.Host.Responses, CheckAuthDisable: tenants.CheckAuthDisable, CheckRequest: tenants.CheckRequest},
		features: []feature.Feature{
			tenant.NewService(tenants.Admin),
			admin.NewMemberService(c.Placement.CancelRemoval),
			hosted.Recovery,
			{Metrics: []prometheus.Collector{tenants}},
			diagnostics.NewDebug(diagnostics.DebugConfig{
				Pprof: c.Config.EnablePprof, Traces: c.Log.Core().Enabled(zapcore.DebugLevel), Level: c.Config.LogLevelNow,
				Auth: c.Auth, Logger: c.Log.Named("api"),
			}),
		},
	}
	if c.Config.Tenants.Domain != "" {
		r.tenancy.Divert = tenants.Door.Divert
	}
	r.tenancy.Whose = func(host string) api.Name {
		switch _, below := c.Config.Tenants.Below(host); {
		case below:
			return api.ForeignName
		case tenants.BelowOtherDomain(host):
			return api.UnservedName
		}
		return api.AnybodysName
	}
	r.ports, err = openClientPorts(c)
	return r, err
}

// openClientPorts opens all ports that clients, browsers and monitoring use.
func openClientPorts(c *cluster.Cluster) ([]api.Port, error) {
	split := len(c.Config.ListenClientHTTPURLs) > 0
	var ports []api.Port
	for _, kind := range []struct {
		open func() ([]config.Listener, error)
		port api.Port
		// limit rejects connections when file descriptors run short.
		limit func(net.Listener) net.Listener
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
			c.OnClose(func() { _ = l.Close() }) // close the listener in case the API server never takes ownership of it
			port := kind.port
			port.Listener, port.Secure, port.Plain = kind.limit(l.Listener), l.Secure(), l.Either
			ports = append(ports, port)
		}
	}
	return ports, nil
}
