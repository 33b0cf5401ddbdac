package api

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/feature"
	diagnosticsservice "github.com/kvd-io/kvd/internal/feature/diagnostics/service"
	statusfeature "github.com/kvd-io/kvd/internal/feature/health/service"
	historyservice "github.com/kvd-io/kvd/internal/feature/history/service"
	migrateservice "github.com/kvd-io/kvd/internal/feature/migrate/service"
	"github.com/kvd-io/kvd/internal/feature/ratelimits"
	"github.com/kvd-io/kvd/internal/feature/shards"
	tenantservice "github.com/kvd-io/kvd/internal/feature/tenant/service"
	"github.com/kvd-io/kvd/internal/feature/webconsole"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// deprecatedFeatures builds the list of features from the deprecated fields of Config. New calls it
// after it has set the defaults, and only if Config.Features is nil.
func (c Config) deprecatedFeatures() []feature.Feature {
	if c.Split == nil {
		c.Split = c.Router.Split
	}
	if c.Limits == nil {
		c.Limits = noLimits{}
	}
	for _, check := range []*feature.Check{&c.ReadsHere, &c.Progresses} {
		if *check == nil {
			*check = doNothing
		}
	}
	admit := c.admission()
	all := []feature.Feature{
		shards.New(shards.Config{
			Router: c.Router, Cluster: c.Cluster, Operations: c.Operations, SplitAt: c.Split,
			Remove: c.Membership.RemoveMember, ForceRemove: c.ForceRemove, Alive: c.Alive,
		}),
		statusfeature.New(statusfeature.Sources{Status: c.Status, SafeToStop: c.SafeToStop, Versions: c.Versions, Ready: c.Ready}),
		diagnosticsservice.New(reportFields{&c}, c.Leases, c.Tree, admit),
		ratelimits.New(c.Limits, c.Limits.Limits),
		webconsole.New(c.Console, c.Gateway),
		diagnosticsservice.NewDebug(diagnosticsservice.DebugConfig{Pprof: c.EnablePprof, Traces: c.Debug, Level: c.LogLevel, Auth: c.Auth, Logger: c.Logger}),
		{Metrics: c.Collectors, Liveness: map[string]feature.Check{"serializable_read": c.ReadsHere, "progress": c.Progresses}},
	}
	if c.Past != nil {
		all = append(all, historyservice.New(c.Past, admit))
	}
	if c.Undoer != nil {
		all = append(all, historyservice.NewUndo(c.Undoer, c.Leases, admit))
	}
	if c.Standby != nil {
		all = append(all, migrateservice.New(c.Standby))
	}
	if c.Tenancy.Admin != nil {
		all = append(all, tenantservice.New(c.Tenancy.Admin))
	}
	return all
}

// reportFields implements diagnosticsservice.Reports.
type reportFields struct{ c *Config }

func (r reportFields) Space(ctx context.Context, req *kvdpb.SpaceRequest) (*kvdpb.SpaceResponse, error) {
	return feature.Optional(r.c.Space, "space usage figures")(ctx, req)
}

func (r reportFields) Heat(ctx context.Context, req *kvdpb.HeatRequest) (*kvdpb.HeatResponse, error) {
	return feature.Optional(r.c.Heat, "key heat maps")(ctx, req)
}

func (r reportFields) Pace(ctx context.Context, req *kvdpb.PaceRequest) (*kvdpb.PaceResponse, error) {
	return feature.Optional(r.c.Pace, "request rates")(ctx, req)
}

func (r reportFields) Requests(ctx context.Context, req *kvdpb.RequestsRequest) (*kvdpb.RequestsResponse, error) {
	return feature.Optional(r.c.Requests, "slow requests")(ctx, req)
}

func (r reportFields) Watches(ctx context.Context, req *kvdpb.WatchesRequest) (*kvdpb.WatchesResponse, error) {
	return feature.Optional(r.c.Watches, "watch states")(ctx, req)
}

var errNoLimits = status.Error(codes.Unimplemented, "kvd: there are no limits here")

// noLimits is the default of Config.Limits.
type noLimits struct{}

func (noLimits) RemoveLimit(context.Context, string) error { return errNoLimits }

func (noLimits) SetLimit(context.Context, *kvdpb.LimitSetRequest) (*kvdpb.Limit, error) {
	return nil, errNoLimits
}

func (noLimits) Limits(context.Context, *kvdpb.LimitsRequest) (*kvdpb.LimitsResponse, error) {
	return nil, errNoLimits
}
