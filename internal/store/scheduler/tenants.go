package scheduler

import (
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/seating"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// Seating returns the planner that assigns tenant members to hosts. It ignores disk space.
func (s *Snapshot) Seating() *seating.Plan {
	v := s.View
	repairs := clusterstate.OrDefault(v.Settings.Repair, true)
	var hosts []seating.Host
	for _, m := range slices.Concat(v.Members, v.Departing) {
		if m.Learner && v.Level() < version.Level7 || m.Name == "" {
			continue
		}
		lost := repairs && s.gone(m.Id) && !v.Departs(m.Id)
		hosts = append(hosts, seating.Host{ID: m.Id, Zone: m.Zone, Alive: s.alive(m.Id), Lost: lost})
	}
	return seating.ForCluster(hosts, v)
}

// SeatingWithSpace is like Seating, but also considers disk space if tenants may be copied.
func (s *Snapshot) SeatingWithSpace(fresh bool) *seating.Plan {
	p := s.Seating()
	if s.Space != nil && s.View.TenantsNeedSpace() {
		p.Capacity = s.View.Capacity(s.Space(fresh))
	}
	return p
}

// MoveTenants returns the next records of the tenants whose members should move, and the plan that
// gives the reasons. A tenant's record holds its operation, so tenants need no entry in the table.
func MoveTenants(snap Snapshot) ([]*kvdpb.Tenant, *seating.Plan) {
	even := clusterstate.OrDefault(snap.View.Settings.BalanceReplicas, true)
	if plan := snap.SeatingWithSpace(false); len(plan.Decide(even)) == 0 {
		return nil, plan
	}
	plan := snap.SeatingWithSpace(true) // the measurement may have been too old to act on
	return plan.Decide(even), plan
}
