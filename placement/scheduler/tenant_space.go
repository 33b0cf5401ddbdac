package scheduler

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// overflow returns 1 if a member of the tenant is known not to fit on the host, and otherwise 0.
func (p *TenantPlan) overflow(tenant uint32, h Host) int {
	if c := p.Capacity; c != nil && c.Measured(h.ID) && !c.Fits(h.ID, c.Tenant(tenant)) {
		return 1
	}
	return 0
}

// fits reports whether a repair may copy a tenant to a host. handover means that the copy only
// replaces a running host that is being removed.
func (p *TenantPlan) fits(t *kvdpb.Tenant, h Host, handover bool) bool {
	onLostHost := func(s *kvdpb.Seat) bool {
		host, _ := p.host(s.Host)
		return host.Lost && s.State != kvdpb.Seat_GONE
	}
	switch c := p.Capacity; {
	case c == nil:
		return true
	case handover:
		return c.MayTakeOver(h.ID, c.Tenant(t.Number))
	case slices.ContainsFunc(t.Seats, onLostHost):
		return c.MayFitInOutage(h.ID, c.Tenant(t.Number))
	default:
		return c.MayFit(h.ID, c.Tenant(t.Number))
	}
}

// lacksSuccessors reports whether a tenant's members on removed hosts need successors for which the
// other hosts have no space. If patient is set, hosts that are down count as having no space.
func (p *TenantPlan) lacksSuccessors(t *kvdpb.Tenant, patient bool) bool {
	missing, _ := p.bounds(t)
	free, fitting := 0, 0
	for _, h := range p.hosts {
		switch _, tenantMember := clusterstate.TenantMemberOn(t, h.ID); {
		case tenantMember != nil && tenantMember.State != kvdpb.Seat_LEAVING:
			missing--
		case tenantMember == nil && (h.Alive || patient):
			free++
			if h.Alive && p.fits(t, h, true) {
				fitting++
			}
		}
	}
	return fitting < min(missing, free)
}

// rank orders the hosts by how full they would be with a member of the tenant.
func (p *TenantPlan) rank(tenant uint32, h Host) int {
	if c := p.Capacity; c != nil {
		return c.Rank(h.ID, c.Tenant(tenant))
	}
	return 0
}

// pressure returns the fullness of a host that is short of space, and otherwise 0.
func (p *TenantPlan) pressure(host uint64) float64 {
	if p.Capacity == nil {
		return 0
	}
	return p.Capacity.Pressure(host)
}

// worthMoving reports whether a tenant's member should move between two hosts. others are the hosts
// of its other members. Unless even is set, only a better spread over zones is a reason.
func (p *TenantPlan) worthMoving(t *kvdpb.Tenant, from, to Host, others []Host, even bool) bool {
	c := p.Capacity
	switch zones := cmp.Compare(hostsInZone(others, to), hostsInZone(others, from)); {
	case zones < 0:
		return c == nil || c.Fits(to.ID, c.Tenant(t.Number))
	case zones > 0 || !even:
		return false
	}
	uneven := p.load[from.ID]-p.load[to.ID] >= max(2, p.load[from.ID]/unevenHostsShare)
	return uneven && (c == nil || c.Allows(from.ID, to.ID, c.Tenant(t.Number)))
}

// relieve moves the members of up to limit tenants off hosts that are short of space, starting with
// the fullest host and its largest tenant. It skips the tenants in decided.
func (p *TenantPlan) relieve(decided []*kvdpb.Tenant, limit int) (next []*kvdpb.Tenant) {
	c := p.Capacity
	givers := slices.DeleteFunc(slices.Clone(p.hosts), func(h Host) bool {
		return p.pressure(h.ID) == 0 || !slices.ContainsFunc(p.hosts, func(to Host) bool { return c.MayRelieve(h.ID, to.ID) })
	})
	if len(givers) == 0 {
		return nil
	}
	tenants := slices.DeleteFunc(slices.Clone(p.tenants), func(t *kvdpb.Tenant) bool {
		return t.State == kvdpb.Tenant_RESTORING || includesTenant(decided, t)
	})
	slices.SortStableFunc(tenants, func(a, b *kvdpb.Tenant) int { return cmp.Compare(c.Tenant(b.Number).Bytes, c.Tenant(a.Number).Bytes) })
	for len(givers) > 0 && len(next) < limit {
		slices.SortStableFunc(givers, func(a, b Host) int { return cmp.Compare(p.pressure(b.ID), p.pressure(a.ID)) })
		if i, after := p.relieveHost(givers[0], tenants); after != nil {
			next, tenants = append(next, after), slices.Delete(tenants, i, i+1)
		} else {
			givers = givers[1:]
		}
	}
	return next
}

// relieveHost moves the first of the tenants whose move relieves the host. It returns the tenant's
// index and updated record, which is nil if there is no such tenant.
func (p *TenantPlan) relieveHost(from Host, tenants []*kvdpb.Tenant) (int, *kvdpb.Tenant) {
	for i, t := range tenants {
		member, tenantMember := clusterstate.TenantMemberOn(t, from.ID)
		if tenantMember == nil {
			continue
		}
		hosts, _ := p.settled(t)
		if hosts == nil {
			continue
		}
		others := slices.DeleteFunc(slices.Clone(hosts), func(h Host) bool { return h == from })
		if to, ok := p.best(t.Number, others, func(h Host) bool {
			return h.Alive && !slices.Contains(hosts, h) && hostsInZone(others, h) <= hostsInZone(others, from) &&
				p.Capacity.Relieves(from.ID, h.ID, p.Capacity.Tenant(t.Number))
		}); ok {
			return i, p.move(t, member, to, "the old host is short of disk space")
		}
	}
	return 0, nil
}

// NoHostSpace is the obstacle of a change that waits for disk space.
const NoHostSpace = "no suitable host has the disk space"

// TenantNeed is a change of a tenant's members that has not started.
type TenantNeed struct {
	Tenant *kvdpb.Tenant
	// Obstacle says why the change cannot start. It is empty if the plan starts the change.
	Reason, Obstacle string
}

// Needs lists the changes that the tenants need, for operators. Call it instead of Decide.
func (p *TenantPlan) Needs(even bool) (needs []TenantNeed) {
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
			obstacle = fmt.Sprintf("other tenants come first, and at most %d move at a time", maxTenantChanges)
		case ample.repair(t) != nil || ample.improve(t, false) != nil:
			obstacle = NoHostSpace
		case !p.staysOnLostHost(t):
			continue
		case p.runs(t):
			p.reasons[t.Number], obstacle = lostHostReason, "every live host already has a member of the tenant"
		default:
			p.reasons[t.Number], obstacle = lostHostReason, "the tenant has lost quorum"
		}
		needs = append(needs, TenantNeed{t, p.reasons[t.Number], obstacle}) // both plans write to p.reasons
	}
	return needs
}

func (p *TenantPlan) staysOnLostHost(t *kvdpb.Tenant) bool {
	for _, tenantMember := range clusterstate.TenantMembers(t) {
		if h, _ := p.host(tenantMember.Host); h.Lost && tenantMember.State == kvdpb.Seat_SEATED {
			return true
		}
	}
	return false
}
