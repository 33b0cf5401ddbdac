package serving

import (
	"context"
	"slices"
	"sync"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/metrics"
)

// addHostAPI adds what only the host cluster serves.
func (c *Server) addHostAPI(cfg *api.Config) (err error) {
	if cfg.Ports, err = c.openClientPorts(); err != nil {
		return err
	}
	cfg.TLS, cfg.EnablePprof, cfg.LogLevel = c.hosted.TLS, c.Config.EnablePprof, c.Config.LogLevelNow
	cfg.Collectors = append(cfg.Collectors, metrics.New(c.metricSources()), c.hosted.Tenants)
	cfg.Status, cfg.Tenancy.Admin = c.hostStatus, c.hosted.Tenants.Admin
	cfg.Tenancy.CheckAuthDisable = c.hosted.Tenants.CheckAuthDisable
	if c.Config.Tenants.Domain != "" {
		cfg.Tenancy.Divert = c.hosted.Tenants.Door.Divert
	}
	belowOwn := whose(&c.Config.Tenants, func(string) bool { return false })
	cfg.Tenancy.Whose = func(host string) api.Name {
		name := belowOwn(host)
		if name == api.AnybodysName && c.hosted.Tenants.BelowOtherDomain(host) {
			return api.UnservedName
		}
		return name
	}
	return nil
}

// hostStatus is the host cluster's, with the problems of its tenants behind its own.
func (c *Server) hostStatus(ctx context.Context, req *kvdpb.StatusRequest) (*kvdpb.StatusResponse, error) {
	var theirs []*kvdpb.Problem
	var copies map[uint64]bool
	var asking sync.WaitGroup
	asking.Go(func() { theirs, copies = c.hosted.Tenants.Problems(ctx) })
	resp, err := c.condition.Status(ctx, req)
	asking.Wait()
	if err != nil {
		return nil, err
	}
	resp.Problems = slices.Concat(resp.Problems, c.stalledOperations(pendingSteps, resp, copies), theirs)
	resp.Warnings = append(resp.Warnings, c.hosted.Tenants.Warnings()...)
	return resp, nil
}
