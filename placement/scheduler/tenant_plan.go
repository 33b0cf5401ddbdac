package scheduler

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// DefaultTenantMembers is the usual number of members of a tenant. A tenant gets five members
	// instead if its host cluster keeps five replicas per shard.
	DefaultTenantMembers = 3
	// maxTenantChanges limits how many tenants change their members at the same time.
	maxTenantChanges = 32
	// Two hosts count as balanced while the numbers of tenant members on them differ by less than
	// 1/unevenHostsShare of the larger number.
	unevenHostsShare = 10

	lostHostReason = "the host has been down for too long"
)

// Host is a member of the host cluster that has started.
type Host struct {
	ID   uint64
	Zone string
	// Alive is true if the host is running. Lost is true if the host has been down for so long that
	// its tenant members are moved to other hosts.
	Alive, Lost bool
}

// TenantPlan decides which hosts run the tenants' members, and returns updated tenant records. It
// tracks the number of tenant members on each host, including the members that the plan itself has
// assigned. In the records, a tenant member is a kvdpb.Seat.
//
// The plan only marks tenant members as joining or leaving. The tenant then changes its own
// membership. It adds the new member before it removes the old member, so that no raft group loses
// quorum.
//
// The goals are, in order of priority:
//
//  1. No tenant member is on a removed host. No tenant member is on a host that has been down for a
//     long time, if another host can run it.
//  2. Each tenant has three members, if there are enough hosts, and five if the host cluster has
//     five replicas. In a cluster that an earlier release created, tenants that began with three
//     members keep three.
//  3. The members of a tenant are in different zones.
//  4. No host is short of disk space while another has much more (see replication.Capacity).
//  5. All hosts with ample space run about the same number of tenant members.
//
// A tenant moves one member at a time. It shrinks, and moves members for the last three goals, only
// while all its hosts are up.
type TenantPlan struct {
	// Capacity is the hosts' disk space, which the plan updates. If it is nil, sizes are ignored.
	Capacity *replication.Capacity

	// hosts are the voting hosts. Tenant members on learners do not vote.
	hosts, learners []Host
	// departing are the hosts that are being removed.
	departing []Host
	// awaitsSpace holds those of them whose data does not fit elsewhere (View.AwaitsSpace).
	awaitsSpace map[uint64]bool
	tenants     []*kvdpb.Tenant
	// load counts the tenant members on each host, without the members that are leaving.
	load map[uint64]int
	// replicas is the number of replicas per shard in the host cluster. scales is true if the host
	// cluster's default replica count grows from three to five once five members vote (see package
	// replication).
	replicas int
	scales   bool
	// unchecked is true until it is known that more than three replicas fit on the hosts' disks.
	unchecked bool
	reasons   map[uint32]string
}

// Reason explains to operators why Decide has changed a tenant's record.
func (p *TenantPlan) Reason(tenant uint32) string { return p.reasons[tenant] }

// NewTenantPlan returns a TenantPlan that starts from the current placement of the tenants'
// members.
func NewTenantPlan(hosts []Host, tenants []*kvdpb.Tenant) *TenantPlan {
	p := &TenantPlan{hosts: hosts, tenants: tenants, load: map[uint64]int{}, reasons: map[uint32]string{}, awaitsSpace: map[uint64]bool{}}
	for _, t := range tenants {
		for _, tenantMember := range clusterstate.TenantMembers(t) {
			if tenantMember.State != kvdpb.Seat_LEAVING {
				p.load[tenantMember.Host]++
			}
		}
	}
	return p
}

// InitialMembers chooses the hosts for a new tenant's initial members. It prefers running hosts. If
// too few hosts are running and the parameter "all" is true, it also uses hosts that are down.
//
// The first member in the result will be the tenant's leader. To spread the leaders over the hosts,
// InitialMembers rotates the result by the tenant's number.
func (p *TenantPlan) InitialMembers(number uint32, all bool) []*kvdpb.Seat {
	var chosen []Host
	choose := func(may func(Host) bool) {
		for len(chosen) < p.Wanted() {
			h, ok := p.best(number, chosen, func(h Host) bool { return may(h) && !slices.Contains(chosen, h) })
			if !ok {
				return
			}
			chosen = append(chosen, h)
		}
	}
	choose(func(h Host) bool { return h.Alive })
	if len(chosen) > 0 {
		slices.SortFunc(chosen, func(a, b Host) int { return cmp.Compare(a.ID, b.ID) })
		turn := int(number % uint32(len(chosen)))
		chosen = slices.Concat(chosen[turn:], chosen[:turn])
	}
	choose(func(Host) bool { return all })
	tenantMembers := make([]*kvdpb.Seat, len(chosen))
	for i, h := range chosen {
		tenantMembers[i] = &kvdpb.Seat{Host: h.ID, Replica: uint64(i) + 1}
		p.load[h.ID]++
	}
	return tenantMembers
}

// best chooses the host for a tenant's next member. It considers only hosts for which may(host)
// returns true. The parameter "beside" lists the hosts that run the tenant's other members. Among
// the hosts on which the tenant fits, the zone with the fewest of those members wins. Ties go to
// the emptier host, and then to the host with the fewest tenant members.
func (p *TenantPlan) best(tenant uint32, beside []Host, may func(Host) bool) (best Host, found bool) {
	compare := func(a, b Host) int {
		return cmp.Or(cmp.Compare(p.overflow(tenant, a), p.overflow(tenant, b)), cmp.Compare(hostsInZone(beside, a), hostsInZone(beside, b)),
			cmp.Compare(p.rank(tenant, a), p.rank(tenant, b)), cmp.Compare(p.load[a.ID], p.load[b.ID]))
	}
	for _, h := range p.hosts {
		if may(h) && (!found || compare(h, best) < 0) {
			best, found = h, true
		}
	}
	return best, found
}

// hostsInZone counts the hosts that share a zone with h.
func hostsInZone(others []Host, h Host) (n int) {
	for _, other := range others {
		if h.Zone != "" && other.Zone == h.Zone {
			n++
		}
	}
	return n
}

func (p *TenantPlan) host(id uint64) (Host, bool) { return findHost(p.hosts, id) }

func (p *TenantPlan) learner(id uint64) (Host, bool) { return findHost(p.learners, id) }

func findHost(hosts []Host, id uint64) (Host, bool) {
	if i := slices.IndexFunc(hosts, func(h Host) bool { return h.ID == id }); i >= 0 {
		return hosts[i], true
	}
	return Host{}, false
}

// Decide returns updated records for the tenants whose members should be added, removed or moved.
// If even is set, it also moves tenant members to balance the hosts' space and counts.
func (p *TenantPlan) Decide(even bool) (next []*kvdpb.Tenant) {
	budget := maxTenantChanges
	for _, t := range p.tenants {
		if tenantChanging(t) && p.runs(t) {
			budget--
		}
	}
	each := func(step func(*kvdpb.Tenant) *kvdpb.Tenant) {
		for _, t := range p.tenants {
			// The limit maxTenantChanges applies only to a change that is new and can make
			// progress. So it does not apply to a tenant whose members are already changing, or to
			// a tenant without quorum.
			counts := !tenantChanging(t) && p.runs(t)
			if t.State == kvdpb.Tenant_RESTORING || (counts && budget <= 0) || includesTenant(next, t) {
				continue
			}
			if after := step(t); after != nil {
				next = append(next, after)
				if counts {
					budget--
				}
			}
		}
	}
	each(p.repair)
	if even {
		if p.Capacity != nil && p.Capacity.Crowded() {
			// Moves for space would fill a zone that has returned with the wrong tenants.
			each(func(t *kvdpb.Tenant) *kvdpb.Tenant { return p.improve(t, false) })
		}
		moved := p.relieve(next, budget)
		next, budget = append(next, moved...), budget-len(moved)
	}
	each(func(t *kvdpb.Tenant) *kvdpb.Tenant { return p.improve(t, even) })
	return next
}

// includesTenant reports whether one of the records belongs to the tenant t.
func includesTenant(records []*kvdpb.Tenant, t *kvdpb.Tenant) bool {
	return slices.ContainsFunc(records, func(r *kvdpb.Tenant) bool { return r.Number == t.Number })
}

// tenantChanging reports whether one of a tenant's members is joining or leaving.
func tenantChanging(t *kvdpb.Tenant) bool {
	return slices.ContainsFunc(t.Seats, (*kvdpb.Seat).Changing)
}

// runs reports whether the tenant may have quorum, that is, whether a majority of its members is on
// hosts that are not known to be down. Hosts that are being removed count as running.
func (p *TenantPlan) runs(t *kvdpb.Tenant) bool {
	tenantMembers, down := 0, 0
	for _, tenantMember := range clusterstate.TenantMembers(t) {
		if tenantMember.State == kvdpb.Seat_JOINING {
			continue
		}
		if h, known := p.host(tenantMember.Host); known && !h.Alive {
			down++
		}
		tenantMembers++
	}
	return replication.IsQuorum(tenantMembers-down, tenantMembers)
}

// spare returns the best running host for one more member of a tenant, among the hosts that do not
// run a member of that tenant yet and have the space for it. handover is described at fits.
func (p *TenantPlan) spare(t *kvdpb.Tenant, beside []Host, handover bool) (Host, bool) {
	return p.best(t.Number, beside, func(h Host) bool {
		_, tenantMember := clusterstate.TenantMemberOn(t, h.ID)
		return h.Alive && tenantMember == nil && p.fits(t, h, handover)
	})
}

// vacates reports whether one of the tenant's members is being removed from a running host. That
// host will then be free to replace a lost host (a host that has been down for too long).
//
// The caller must not wait for that removal to finish. A tenant does not remove a running member
// while it still has a member on a lost host. So the caller must remove the member on the lost host
// first.
func (p *TenantPlan) vacates(t *kvdpb.Tenant) bool {
	return slices.ContainsFunc(t.Seats, func(s *kvdpb.Seat) bool {
		h, known := p.host(s.Host)
		return s.State == kvdpb.Seat_LEAVING && known && h.Alive
	})
}

// repair marks a tenant's members on removed or lost hosts as leaving, and adds members if the
// tenant has too few. It returns the updated record, or nil if nothing changes.
func (p *TenantPlan) repair(t *kvdpb.Tenant) (next *kvdpb.Tenant) {
	change := func(reason string) *kvdpb.Tenant {
		if next == nil {
			next, p.reasons[t.Number] = clusterstate.NextVersion(t), reason
		}
		return next
	}
	var staying []Host
	tenantMembers, handovers := 0, 0
	for member, tenantMember := range clusterstate.TenantMembers(t) {
		if learner, ok := p.learner(tenantMember.Host); ok {
			if tenantMember.State != kvdpb.Seat_LEAVING && (learner.Lost || !p.ForLearners(t)) {
				p.leave(change("the learner is down, or the tenant does not need it"), member)
			}
			continue
		}
		tenantMembers++
		if tenantMember.State == kvdpb.Seat_LEAVING {
			continue
		}
		h, stays := p.host(tenantMember.Host)
		if old, _ := findHost(p.departing, tenantMember.Host); (old.Alive || p.awaitsSpace[old.ID]) && tenantMember.State == kvdpb.Seat_SEATED {
			// The tenant may still be moving off another host, which may be the only possible
			// successor. Leaving both hosts at once would drop a replica before its successor
			// exists. So would leaving while no host has the space.
			if h, stays = old, p.vacates(t) || p.lacksSuccessors(t, p.awaitsSpace[old.ID]); !stays {
				handovers++
			}
		}
		if stays && h.Lost {
			// The host is lost: it has been down for too long. Keep the tenant's member there
			// anyway if no other host can replace it, or if the tenant has no quorum. Without
			// quorum, a tenant can only wait for its hosts to return.
			_, replaceable := p.spare(t, nil, false)
			replaceable = replaceable || p.vacates(t)
			stays = tenantMember.State == kvdpb.Seat_SEATED && (!replaceable || !p.runs(t))
		}
		switch {
		case stays:
			staying = append(staying, h)
		case h.Lost:
			p.leave(change(lostHostReason), member)
		default:
			p.leave(change("the host is being removed"), member)
		}
	}
	for low, high := p.bounds(t); len(staying) < low && tenantMembers <= high; tenantMembers++ {
		h, ok := p.spare(cmp.Or(next, t), staying, len(staying)+handovers >= low)
		if !ok {
			break
		}
		p.join(change("the tenant has too few members"), h)
		staying = append(staying, h)
	}
	for _, h := range p.learners {
		if _, tenantMember := clusterstate.TenantMemberOn(t, h.ID); tenantMember == nil && h.Alive && p.ForLearners(t) {
			p.join(change("the learner needs the tenant before its promotion"), h)
		}
	}
	return next
}

// improve removes a surplus member of a tenant, or moves a member to a better host. It returns the
// updated record, or nil if nothing changes.
func (p *TenantPlan) improve(t *kvdpb.Tenant, even bool) *kvdpb.Tenant {
	hosts, members := p.settled(t)
	if _, high := p.bounds(t); len(hosts) > high {
		next := clusterstate.NextVersion(t)
		p.reasons[t.Number] = "the tenant has too many members"
		p.leave(next, members[p.surplus(hosts)])
		return next
	}
	for i, from := range hosts {
		others := slices.Delete(slices.Clone(hosts), i, i+1)
		if to, ok := p.best(t.Number, others, func(h Host) bool {
			return h.Alive && p.worthMoving(t, from, h, others, even) && !slices.Contains(hosts, h)
		}); ok {
			if hostsInZone(others, to) < hostsInZone(others, from) {
				return p.move(t, members[i], to, "several of the tenant's members share a zone")
			}
			return p.move(t, members[i], to, "the hosts have uneven numbers of tenants")
		}
	}
	return nil
}

// settled returns a tenant's hosts and its members on them. It returns nil if a host is down, or if
// a member is joining or leaving.
func (p *TenantPlan) settled(t *kvdpb.Tenant) (hosts []Host, members []uint64) {
	for member, tenantMember := range clusterstate.TenantMembers(t) {
		h, known := p.host(tenantMember.Host)
		if !known || !h.Alive || tenantMember.State != kvdpb.Seat_SEATED {
			return nil, nil
		}
		hosts, members = append(hosts, h), append(members, member)
	}
	return hosts, members
}

// move returns the next record of a tenant, in which a member moves to another host.
func (p *TenantPlan) move(t *kvdpb.Tenant, member uint64, to Host, reason string) *kvdpb.Tenant {
	p.reasons[t.Number] = reason
	next := clusterstate.NextVersion(t)
	p.leave(next, member)
	p.join(next, to)
	return next
}

func (p *TenantPlan) leave(t *kvdpb.Tenant, member uint64) {
	tenantMember := clusterstate.TenantMemberOf(t, member)
	tenantMember.State = kvdpb.Seat_LEAVING
	p.load[tenantMember.Host]--
	if c := p.Capacity; c != nil {
		c.Remove(tenantMember.Host, c.Tenant(t.Number))
	}
}

func (p *TenantPlan) join(t *kvdpb.Tenant, h Host) {
	t.Seats = append(t.Seats, &kvdpb.Seat{Host: h.ID, State: kvdpb.Seat_JOINING})
	p.load[h.ID]++
	if c := p.Capacity; c != nil {
		c.Add(h.ID, c.Tenant(t.Number))
	}
}

// Wanted returns how many members a new tenant gets.
func (p *TenantPlan) Wanted() int {
	if p.replicas >= replication.Large {
		return min(replication.Large, len(p.hosts))
	}
	return min(DefaultTenantMembers, len(p.hosts))
}

// bounds returns the allowed range for a tenant's member count. A tenant with fewer members than
// the lower bound grows, and a tenant with more members than the upper bound shrinks.
//
// A tenant never grows to four members, because four tolerate no more failures than three. However,
// a tenant that already has a fourth member keeps it while a host is being replaced.
func (p *TenantPlan) bounds(t *kvdpb.Tenant) (low, high int) {
	low, high = DefaultTenantMembers, min(max(p.replicas, DefaultTenantMembers), replication.Large)
	switch {
	case !p.scales && t.Founders <= DefaultTenantMembers:
		high = DefaultTenantMembers
	case p.replicas >= replication.Large && !p.unchecked:
		low = replication.Large
	}
	return min(low, len(p.hosts)+len(p.learners)), high
}

// Voters returns how many voting members an existing tenant gets at least.
func (p *TenantPlan) Voters(t *kvdpb.Tenant) int {
	low, _ := p.bounds(t)
	return min(low, len(p.hosts))
}

// ForLearners reports whether the tenant needs more members than there are voting hosts. Each
// learner then gets a member of the tenant, which votes once that learner is promoted.
func (p *TenantPlan) ForLearners(t *kvdpb.Tenant) bool {
	low, _ := p.bounds(t)
	return low > len(p.hosts)
}

// surplus chooses which of a tenant's members to remove. hosts lists the hosts of those members,
// and the result is an index into that list. surplus prefers the zone with the most of the tenant's
// members, and then the most loaded host.
func (p *TenantPlan) surplus(hosts []Host) int {
	crowd := func(h Host) int { return max(hostsInZone(hosts, h), 1) }
	return slices.Index(hosts, slices.MaxFunc(hosts, func(a, b Host) int {
		return cmp.Or(cmp.Compare(crowd(a), crowd(b)), cmp.Compare(p.pressure(a.ID), p.pressure(b.ID)),
			cmp.Compare(p.load[a.ID], p.load[b.ID]))
	}))
}
