package serving

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/internal/admission"
	"github.com/kvd-io/kvd/internal/feature"
	diagnosticsservice "github.com/kvd-io/kvd/internal/feature/diagnostics/service"
	historyservice "github.com/kvd-io/kvd/internal/feature/history/service"
	"github.com/kvd-io/kvd/internal/feature/ratelimits"
	"github.com/kvd-io/kvd/internal/feature/shards"
	"github.com/kvd-io/kvd/internal/feature/webconsole"
)

// features lists all features of a cluster. Adding a feature adds one line here.
func (c *Service) features(r role) []feature.Feature {
	admit := &admission.Control{Auth: c.Auth, Limiter: c.limits.Limiter(), TenantLimit: r.tenancy.Limit, Guard: c.Space, Tenant: c.Admission}
	return append(r.features,
		c.Health.Feature(),
		c.Events.Feature(),
		c.storage.Feature(),
		c.backups.Feature(),
		shards.NewShardService(r.shards, c.Operations.Balancer().Run, c.measureTraffic),
		diagnosticsservice.NewService(c.insight, c.Leases, c.Router.Tree, admit),
		ratelimits.NewLimitService(c.Operations, c.listLimits, c.limits.Run),
		historyservice.NewService(historyservice.Reader{Router: c.Router, View: c.Placement.View}, admit),
		historyservice.NewUndo(c.Router, c.Leases, admit),
		c.standby(r),
		webconsole.NewConsoleService(c.Config.EnableConsole, c.Config.EnableGRPCGateway),
		feature.Feature{Metrics: []prometheus.Collector{r.newCollector(c.metricSources())}},
	)
}
