package seating

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ForCluster is like New, but takes the tenants from the host cluster's state. The host cluster's
// replica count determines how many members each tenant gets.
func ForCluster(hosts []Host, v *clusterstate.View) *Plan {
	p := New(hosts, v.Tenants())
	p.replicas, p.scales = v.WantedReplicas(), replication.Scales(v.Map.ByID(clusterstate.FirstShard))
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
	if !p.scales && t.Founders <= Seats {
		return min(Seats, len(p.hosts)), Seats
	}
	return p.Wanted(), min(max(p.replicas, Seats), replication.Large)
}

// surplus chooses which of a tenant's members to remove. hosts lists the hosts of those members,
// and the result is an index into that list. surplus prefers the zone with the most of the tenant's
// members, and then the most loaded host.
func (p *Plan) surplus(hosts []Host) int {
	crowd := func(h Host) int { return max(inZone(hosts, h), 1) }
	return slices.Index(hosts, slices.MaxFunc(hosts, func(a, b Host) int {
		return cmp.Or(cmp.Compare(crowd(a), crowd(b)), cmp.Compare(p.load[a.ID], p.load[b.ID]))
	}))
}
