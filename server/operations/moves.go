package operations

import (
	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduling"
)

// replicaMoves implements balance.Moves. It measures the disks only if the balancer considers a
// move.
type replicaMoves struct {
	o    *Operations
	view *clusterstate.View
	plan *scheduling.Plan
}

func (m *replicaMoves) load() *scheduling.Plan {
	if m.plan == nil {
		m.plan = scheduling.NewPlan(m.view, m.o.cfg.Alive, func(uint64) bool { return false })
		if space := m.o.placement.Space(true); space != nil {
			m.plan.Space = func() *replication.Space { return space }
		}
	}
	return m.plan
}

func (m *replicaMoves) CanMove(shard, from, to uint64) bool { return m.load().CanMove(shard, from, to) }

func (m *replicaMoves) Reserve(shard, from, to uint64) bool { return m.load().Reserve(shard, from, to) }
