package seating

import (
	"fmt"
	"maps"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// NoSpace is the obstacle of a change that waits for disk space.
const NoSpace = "no suitable host has the disk space"

// Need is a change of a tenant's members that has not started.
type Need struct {
	Tenant *kvdpb.Tenant
	// Obstacle says why the change cannot start. It is empty if the plan starts the change.
	Reason, Obstacle string
}

// Needs lists the changes that the tenants need, for operators. Call it instead of Decide.
func (p *Plan) Needs(even bool) (needs []Need) {
	starts := map[uint32]bool{}
	for _, t := range p.Decide(even) {
		starts[t.Number] = true
	}
	// A change that only this plan finds waits for disk space.
	ample := *p
	ample.Capacity, ample.load = nil, maps.Clone(p.load)
	for _, t := range p.tenants {
		var obstacle string
		switch {
		case t.State == kvdpb.Tenant_RESTORING:
			continue
		case starts[t.Number]:
		case p.repair(t) != nil || p.improve(t, even) != nil:
			obstacle = fmt.Sprintf("other tenants come first, and at most %d move at a time", maxConcurrentChanges)
		case ample.repair(t) != nil || ample.improve(t, false) != nil:
			obstacle = NoSpace
		case !p.staysOnLostHost(t):
			continue
		case p.runs(t):
			p.reasons[t.Number], obstacle = lostReason, "every live host already has a member of the tenant"
		default:
			p.reasons[t.Number], obstacle = lostReason, "the tenant has lost quorum"
		}
		needs = append(needs, Need{t, p.reasons[t.Number], obstacle}) // both plans write to p.reasons
	}
	return needs
}

func (p *Plan) staysOnLostHost(t *kvdpb.Tenant) bool {
	for _, seat := range clusterstate.Seats(t) {
		if h, _ := p.host(seat.Host); h.Lost && seat.State == kvdpb.Seat_SEATED {
			return true
		}
	}
	return false
}
