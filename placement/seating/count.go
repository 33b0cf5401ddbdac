package seating

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ForCluster is like New, for the tenants of a host cluster. The host cluster's replica count
// determines how many seats each tenant gets.
func ForCluster(hosts []Host, v *clusterstate.View) *Plan {
	p := New(hosts, v.Tenants())
	p.replicas, p.scales = v.WantedReplicas(), replication.Scales(v.Map.ByID(clusterstate.FirstShard))
	return p
}

// Wanted returns how many seats a new tenant gets.
func (p *Plan) Wanted() int {
	if p.replicas >= replication.Large {
		return min(replication.Large, len(p.hosts))
	}
	return min(Seats, len(p.hosts))
}

// bounds returns the number of seats that a tenant grows to, and the number that it shrinks to. A
// fourth seat tolerates no further failure, so it is kept while a host is replaced but never added.
func (p *Plan) bounds(t *kvdpb.Tenant) (low, high int) {
	if !p.scales && t.Founders <= Seats {
		return min(Seats, len(p.hosts)), Seats
	}
	return p.Wanted(), min(max(p.replicas, Seats), replication.Large)
}

// surplus returns the index of the host whose seat should leave: the most loaded one in the zones
// with the most seats.
func (p *Plan) surplus(hosts []Host) int {
	crowd := func(h Host) int { return max(inZone(hosts, h), 1) }
	return slices.Index(hosts, slices.MaxFunc(hosts, func(a, b Host) int {
		return cmp.Or(cmp.Compare(crowd(a), crowd(b)), cmp.Compare(p.load[a.ID], p.load[b.ID]))
	}))
}
