package seating

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// Seats is the number of members of a tenant, unless its host cluster has five replicas.
	Seats = 3
	// maxConcurrentChanges limits the tenants whose seats change at a time.
	maxConcurrentChanges = 32
	// Hosts count as balanced while they differ by less than 1/unevenShare of their seats.
	unevenShare = 10
)

// Host is a member of the host cluster that can run tenant members: it is not a learner, has
// started, and is not being removed.
type Host struct {
	ID   uint64
	Zone string
	// Lost means that the host has been down for so long that its seats are moved.
	Alive, Lost bool
}

// Plan tracks the seats on each host, including those that the plan itself has assigned.
type Plan struct {
	hosts   []Host
	tenants []*kvdpb.Tenant
	// load counts the seats that stay on each host.
	load map[uint64]int
	// replicas is the host cluster's replica count. scales is set if its default replica count
	// grows with the cluster (see package replication).
	replicas int
	scales   bool
}

// New returns a plan that starts from the tenants' current seats.
func New(hosts []Host, tenants []*kvdpb.Tenant) *Plan {
	p := &Plan{hosts: hosts, tenants: tenants, load: map[uint64]int{}}
	for _, t := range tenants {
		for _, seat := range clusterstate.Seats(t) {
			if seat.State != kvdpb.Seat_LEAVING {
				p.load[seat.Host]++
			}
		}
	}
	return p
}

// Founders chooses a new tenant's initial seats on running hosts. If there are too few and all is
// set, it also uses other hosts. The first seat will be the leader, so it rotates with the tenant's
// number.
func (p *Plan) Founders(number uint32, all bool) []*kvdpb.Seat {
	var chosen []Host
	choose := func(may func(Host) bool) {
		for len(chosen) < p.Wanted() {
			h, ok := p.best(chosen, func(h Host) bool { return may(h) && !slices.Contains(chosen, h) })
			if !ok {
				return
			}
			chosen = append(chosen, h)
		}
	}
	if choose(func(h Host) bool { return h.Alive }); len(chosen) > 0 {
		slices.SortFunc(chosen, func(a, b Host) int { return cmp.Compare(a.ID, b.ID) })
		turn := int(number % uint32(len(chosen)))
		chosen = slices.Concat(chosen[turn:], chosen[:turn])
	}
	choose(func(Host) bool { return all })
	seats := make([]*kvdpb.Seat, len(chosen))
	for i, h := range chosen {
		seats[i] = &kvdpb.Seat{Host: h.ID, Replica: uint64(i) + 1}
		p.load[h.ID]++
	}
	return seats
}

// best chooses a host for another seat, among the hosts for which may returns true. It prefers the
// zone with the fewest of the hosts in beside, and then the host with the fewest seats.
func (p *Plan) best(beside []Host, may func(Host) bool) (best Host, found bool) {
	for _, h := range p.hosts {
		if may(h) && (!found || cmp.Or(cmp.Compare(inZone(beside, h), inZone(beside, best)), cmp.Compare(p.load[h.ID], p.load[best.ID])) < 0) {
			best, found = h, true
		}
	}
	return best, found
}

// inZone counts the hosts that share a zone with h.
func inZone(others []Host, h Host) (n int) {
	for _, other := range others {
		if h.Zone != "" && other.Zone == h.Zone {
			n++
		}
	}
	return n
}

func (p *Plan) host(id uint64) (Host, bool) {
	if i := slices.IndexFunc(p.hosts, func(h Host) bool { return h.ID == id }); i >= 0 {
		return p.hosts[i], true
	}
	return Host{}, false
}

// Decide returns the next versions of the records that should change. If even is set, it also moves
// seats just to balance the hosts.
func (p *Plan) Decide(even bool) (next []*kvdpb.Tenant) {
	room := maxConcurrentChanges
	for _, t := range p.tenants {
		if changes(t) && p.runs(t) {
			room--
		}
	}
	for _, step := range []func(*kvdpb.Tenant) *kvdpb.Tenant{p.repair, func(t *kvdpb.Tenant) *kvdpb.Tenant { return p.improve(t, even) }} {
		for _, t := range p.tenants {
			// Changes in progress continue. A blocked change does not count against the limit.
			counts := !changes(t) && p.runs(t)
			if t.State == kvdpb.Tenant_RESTORING || (counts && room <= 0) ||
				slices.ContainsFunc(next, func(n *kvdpb.Tenant) bool { return n.Number == t.Number }) {
				continue
			}
			if after := step(t); after != nil {
				if next = append(next, after); counts {
					room--
				}
			}
		}
	}
	return next
}

// changes reports whether one of a tenant's seats is joining or leaving.
func changes(t *kvdpb.Tenant) bool {
	return slices.ContainsFunc(t.Seats, func(s *kvdpb.Seat) bool { return s.State == kvdpb.Seat_JOINING || s.State == kvdpb.Seat_LEAVING })
}

// runs reports whether a tenant may have quorum. Hosts that are being removed count as running.
func (p *Plan) runs(t *kvdpb.Tenant) bool {
	seats, down := 0, 0
	for _, seat := range clusterstate.Seats(t) {
		if seat.State == kvdpb.Seat_JOINING {
			continue
		}
		if h, known := p.host(seat.Host); known && !h.Alive {
			down++
		}
		seats++
	}
	return seats-down > seats/2
}

// spare returns the best host for one more seat of a tenant.
func (p *Plan) spare(t *kvdpb.Tenant, beside []Host) (Host, bool) {
	return p.best(beside, func(h Host) bool {
		_, seat := clusterstate.SeatOn(t, h.ID)
		return h.Alive && seat == nil
	})
}

// vacates reports whether a tenant's seat is leaving a running host, which will then be free for
// another seat. The tenant does not remove a running member while another is lost, so the lost seat
// must leave first.
func (p *Plan) vacates(t *kvdpb.Tenant) bool {
	return slices.ContainsFunc(t.Seats, func(s *kvdpb.Seat) bool {
		h, known := p.host(s.Host)
		return s.State == kvdpb.Seat_LEAVING && known && h.Alive
	})
}

// repair removes seats from departing hosts and adds missing ones. It returns nil if nothing
// changes.
func (p *Plan) repair(t *kvdpb.Tenant) (next *kvdpb.Tenant) {
	change := func() *kvdpb.Tenant {
		if next == nil {
			next = clusterstate.NextVersion(t)
		}
		return next
	}
	var staying []Host
	seats := 0
	for member, seat := range clusterstate.Seats(t) {
		seats++
		if seat.State == kvdpb.Seat_LEAVING {
			continue
		}
		h, stays := p.host(seat.Host)
		if stays && h.Lost {
			// A tenant without quorum can only wait for its hosts to return.
			_, replaceable := p.spare(t, nil)
			replaceable = replaceable || p.vacates(t)
			stays = seat.State == kvdpb.Seat_SEATED && (!replaceable || !p.runs(t))
		}
		if stays {
			staying = append(staying, h)
		} else {
			p.leave(change(), member)
		}
	}
	for low, high := p.bounds(t); len(staying) < low && seats <= high; seats++ {
		h, ok := p.spare(cmp.Or(next, t), staying)
		if !ok {
			break
		}
		p.join(change(), h)
		staying = append(staying, h)
	}
	return next
}

// improve removes a surplus seat or moves a seat to a better host. It returns nil if nothing
// changes.
func (p *Plan) improve(t *kvdpb.Tenant, even bool) *kvdpb.Tenant {
	var hosts []Host
	var members []uint64
	for member, seat := range clusterstate.Seats(t) {
		h, known := p.host(seat.Host)
		if !known || !h.Alive || seat.State != kvdpb.Seat_SEATED {
			return nil
		}
		hosts, members = append(hosts, h), append(members, member)
	}
	if _, high := p.bounds(t); len(hosts) > high {
		next := clusterstate.NextVersion(t)
		p.leave(next, members[p.surplus(hosts)])
		return next
	}
	for i, from := range hosts {
		others := slices.Delete(slices.Clone(hosts), i, i+1)
		to, ok := p.spare(t, others)
		if !ok {
			return nil
		}
		zones := cmp.Compare(inZone(others, to), inZone(others, from))
		uneven := p.load[from.ID]-p.load[to.ID] >= max(2, p.load[from.ID]/unevenShare)
		if zones < 0 || (zones == 0 && even && uneven) {
			next := clusterstate.NextVersion(t)
			p.leave(next, members[i])
			p.join(next, to)
			return next
		}
	}
	return nil
}

func (p *Plan) leave(t *kvdpb.Tenant, member uint64) {
	seat := clusterstate.SeatOf(t, member)
	seat.State = kvdpb.Seat_LEAVING
	p.load[seat.Host]--
}

func (p *Plan) join(t *kvdpb.Tenant, h Host) {
	t.Seats = append(t.Seats, &kvdpb.Seat{Host: h.ID, State: kvdpb.Seat_JOINING})
	p.load[h.ID]++
}
