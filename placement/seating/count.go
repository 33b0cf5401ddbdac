package seating

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ForCluster is like New, but takes the tenants from the host cluster's state. The host cluster's
// replica count determines how many members each tenant gets. hosts may include learners, and hosts
// that are being removed.
func ForCluster(hosts []Host, v *clusterstate.View) *Plan {
	p := New(nil, v.Tenants())
	for _, h := range hosts {
		switch {
		case v.Departs(h.ID):
			p.departing, p.awaitsSpace[h.ID] = append(p.departing, h), v.AwaitsSpace(h.ID)
		case v.Member(h.ID).GetLearner():
			p.learners = append(p.learners, h)
		default:
			p.hosts = append(p.hosts, h)
		}
	}
	p.replicas, p.scales = v.PlannedReplicas(), v.ReplicasScale()
	// The host cluster's scheduler checks that five replicas fit before it adds the first of them.
	p.unchecked = v.Settings.Replicas == nil && !replication.Exceeds(v.Map.Live(), Seats)
	return p
}

// Wanted returns how many members a new tenant gets.
func (p *Plan) Wanted() int {
	if p.replicas >= replication.Large {
		return min(replication.Large, len(p.hosts))
	}
	return min(Seats, len(p.hosts))
}

// bounds returns the allowed range for a tenant's member count. A tenant with fewer members than
// the lower bound grows, and a tenant with more members than the upper bound shrinks.
//
// A tenant never grows to four members, because four tolerate no more failures than three. However,
// a tenant that already has a fourth member keeps it while a host is being replaced.
func (p *Plan) bounds(t *kvdpb.Tenant) (low, high int) {
	low, high = Seats, min(max(p.replicas, Seats), replication.Large)
	switch {
	case !p.scales && t.Founders <= Seats:
		high = Seats
	case p.replicas >= replication.Large && !p.unchecked:
		low = replication.Large
	}
	return min(low, len(p.hosts)+len(p.learners)), high
}

// Voters returns how many voting members an existing tenant gets at least.
func (p *Plan) Voters(t *kvdpb.Tenant) int {
	low, _ := p.bounds(t)
	return min(low, len(p.hosts))
}

// ForLearners reports whether the tenant needs more members than there are voting hosts. Each
// learner then gets a member of the tenant, which votes once that learner is promoted.
func (p *Plan) ForLearners(t *kvdpb.Tenant) bool {
	low, _ := p.bounds(t)
	return low > len(p.hosts)
}

// surplus chooses which of a tenant's members to remove. hosts lists the hosts of those members,
// and the result is an index into that list. surplus prefers the zone with the most of the tenant's
// members, and then the most loaded host.
func (p *Plan) surplus(hosts []Host) int {
	crowd := func(h Host) int { return max(inZone(hosts, h), 1) }
	return slices.Index(hosts, slices.MaxFunc(hosts, func(a, b Host) int {
		return cmp.Or(cmp.Compare(crowd(a), crowd(b)), cmp.Compare(p.pressure(a.ID), p.pressure(b.ID)),
			cmp.Compare(p.load[a.ID], p.load[b.ID]))
	}))
}
