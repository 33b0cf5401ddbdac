package health

import (
	"context"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// spaceTimeout limits the wait for one member's report on its disk.
const spaceTimeout = 2 * time.Second

// measureSpace implements placement.Config.Space for the host cluster.
func (h *Health) measureSpace(ctx context.Context) *replication.Space {
	v := h.c.Placement.View()
	s := replication.NewSpace()
	timeout := timeutil.ScaleTimeout(spaceTimeout, h.c.Config.ElectionTimeout)
	var tenants sync.WaitGroup
	defer tenants.Wait()
	if s.Records = v.Tenants(); len(s.Records) > 0 && v.TenantsNeedSpace() {
		tenants.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			s.Tenants = h.sources.Tenants.Sizes(ctx)
		})
	}
	complete := h.MeasureShards(ctx, s)
	reports, silent := h.c.Reports.All(ctx, v.Members, &kvdpb.SectionsRequest{Condition: &kvdpb.ReportRequest{WithSurplus: true}}, timeout)
	for _, m := range v.Members {
		if r, ok := reports[m.Id]; ok {
			s.AddReport(m.Id, r.Condition)
		}
	}
	for _, m := range silent {
		if h.c.Alive(m.MemberId) {
			s.Unresponsive[m.MemberId] = 0
		}
	}
	for key, held := range s.Held {
		if disk, ok := s.Disks[key.Member]; ok && complete {
			disk.Shards += held
			s.Disks[key.Member] = disk
		}
	}
	h.failures.Observe(s, time.Now())
	return s
}
