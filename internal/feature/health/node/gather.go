package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/server/safety"
)

const (
	// reportTimeout limits the request for one member's report.
	reportTimeout = time.Second
	// gatherTimeout limits the collection of all reports.
	gatherTimeout = 4 * time.Second
	// unknownSeconds stands for an unknown duration.
	unknownSeconds = -1
)

// gathered holds the data that one status request has collected from the members.
type gathered struct {
	reports map[uint64]*kvdpb.MemberReport
	// silent maps the ID of each member that sent no report to the reason why.
	silent map[uint64]string
	levels placement.Levels
	shards []router.ShardInfo
	safety *safety.Picture
}

// Status reports the cluster's health.
func (c *Condition) Status(ctx context.Context, req *kvdpb.StatusRequest) (*kvdpb.StatusResponse, error) {
	return c.status(ctx, &kvdpb.ReportRequest{Busiest: req.Busiest, ForOperator: true}, safety.Depth{Tenants: true, Routes: true}, nil)
}

// capacityDescriber adds the capacity to a status that has its members, zones and fault tolerance,
// but no advice yet.
type capacityDescriber = func(*kvdpb.StatusResponse) spaceLimits

// status omits the capacity if addCapacity is nil.
func (c *Condition) status(
	ctx context.Context, req *kvdpb.ReportRequest, depth safety.Depth, addCapacity capacityDescriber,
) (*kvdpb.StatusResponse, error) {
	if req.Busiest > maxBusiest {
		return nil, status.Errorf(codes.InvalidArgument, "kvd: cannot list the %d busiest entries: the maximum is %d",
			req.Busiest, maxBusiest)
	}
	g := c.gather(ctx, req, depth)
	if err := ctx.Err(); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	return c.describe(g, int(req.Busiest), addCapacity), nil
}

func (c *Condition) gather(ctx context.Context, req *kvdpb.ReportRequest, depth safety.Depth) *gathered {
	ctx, cancel := context.WithTimeout(ctx, gatherTimeout)
	defer cancel()
	g := &gathered{}
	timeout := timeutil.ScaleTimeout(reportTimeout, c.cfg.Election)
	var wg sync.WaitGroup
	wg.Go(func() { g.reports, g.silent = c.reports(ctx, req) })
	wg.Go(func() {
		limited, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		g.levels = c.cfg.Placement.Levels(limited)
	})
	wg.Go(func() {
		// Ignore the error: Shards fails until the cluster has its first shard map, and the status
		// then lists no shards.
		g.shards, _, _ = c.cfg.Shards(ctx)
		g.safety = c.cfg.Safety(ctx, g.shards, depth)
	})
	wg.Wait()
	return g
}

// reports queries all members, including those that are being removed. silent has the reason for
// each missing report.
func (c *Condition) reports(ctx context.Context, req *kvdpb.ReportRequest) (reports map[uint64]*kvdpb.MemberReport, silent map[uint64]string) {
	reports, silent = map[uint64]*kvdpb.MemberReport{}, map[uint64]string{}
	v, timeout := c.cfg.Placement.View(), timeutil.ScaleTimeout(reportTimeout, c.cfg.Election)
	received, missing := c.cfg.Reports.All(ctx, slices.Concat(v.Members, v.Departing), &kvdpb.SectionsRequest{Condition: req}, timeout)
	for member, r := range received {
		reports[member] = r.Condition
	}
	for _, m := range missing {
		silent[m.MemberId] = m.Why
	}
	return reports, silent
}
