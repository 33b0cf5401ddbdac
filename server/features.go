package server

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/feature/diagnostics"
	"github.com/kvd-io/kvd/feature/history"
)

// features lists all features of a cluster. Adding a feature adds one line here.
func (c *service) features(r role) []feature.Feature {
	admit := &admission.Control{Auth: c.Auth, Limiter: c.limits.Limiter(), TenantLimit: r.tenancy.Limit, Guard: c.Space, Tenant: c.Admission}
	return append(r.features,
		c.clusterHealth.Feature(),
		c.Events.Feature(),
		c.storage.Feature(),
		c.backups.Feature(),
		admin.NewShardService(r.shards, c.Operations.Balancer().Run, c.measureTraffic),
		diagnostics.NewService(c.insight, c.Leases, c.Router.Tree, admit),
		admin.NewLimitService(c.Operations, c.listLimits, c.limits.Run),
		history.NewService(history.Reader{Router: c.Router, View: c.Placement.View}, admit),
		history.NewUndo(c.Router, c.Leases, admit),
		c.standby(),
		admin.NewConsoleService(c.Config.EnableConsole, c.Config.EnableGRPCGateway),
		feature.Feature{Metrics: []prometheus.Collector{r.newCollector(c.metricSources())}},
	)
}
