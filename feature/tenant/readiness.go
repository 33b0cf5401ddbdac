package tenant

import (
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Lacks implements safety.Tenants. It returns an error while tenant members on this host are still
// starting or catching up. It ignores members that have failed, because waiting does not help them.
func (t *Tenants) Lacks() (err error) {
	k := t.supervisor
	var names []string
	copying := false
	for _, one := range k.cfg.HostCluster.View().Tenants() {
		_, tenantMember := clusterstate.TenantMemberOn(one, k.cfg.Host)
		l := k.tenantMember(one.Number)
		switch {
		case one.State == kvdpb.Tenant_RESTORING || tenantMember == nil || tenantMember.State == kvdpb.Seat_LEAVING:
		case l != nil && l.report(true).Lacks == "":
		case !k.cfg.mayHaveQuorum(one):
			err = replication.ErrNoQuorum
		default:
			names = append(names, one.Name)
			r := k.running(one)
			copying = copying || r != nil && r.Copying()
		}
	}
	switch {
	case copying:
		return &replication.Lag{Reason: notCaughtUp(names).Error()}
	case len(names) > 0:
		return notCaughtUp(names)
	}
	return err
}

func notCaughtUp(names []string) error {
	return fmt.Errorf("%d tenants (for example, %s) have members that are still starting or catching up", len(names), names[0])
}

// Receiving returns the error of a host that is receiving a copy of a tenant's shard, or nil if the
// tenant's quorum does not count on that replica yet.
func (t *Tenants) Receiving(number uint32, shard uint64) error {
	if l := t.supervisor.tenantMember(number); l != nil {
		if r := l.serving(); r != nil && replication.Voters(r.Placement().Map().ByID(shard), func(id uint64) bool { return id == l.member }) > 0 {
			return &replication.Lag{Reason: notCaughtUp([]string{l.record.Load().Name}).Error()}
		}
	}
	return nil
}

// Missing returns an error while tenants have too few replicas. See safety.Config.MissingTenants.
func (t *Tenants) Missing(own, anywhere bool) error {
	k := t.supervisor
	v := k.cfg.HostCluster.View()
	if len(v.Tenants()) == 0 || !own && !anywhere {
		return nil
	}
	plan, newer := k.cfg.plan(v), replication.NewerMembers(v.Members, v.Member(k.cfg.Host))
	var names []string
	for _, one := range v.Tenants() {
		c := tenantCopies{hosts: v, tenant: one, wanted: plan.Voters(one)}
		c.member, c.tenantMember = clusterstate.TenantMemberOn(one, k.cfg.Host)
		if r := k.running(one); r != nil {
			c.view = r.Placement().View()
		}
		var missing bool
		switch {
		case one.State == kvdpb.Tenant_RESTORING:
		case v.Member(k.cfg.Host).GetLearner():
			missing = plan.ForLearners(one) && (!c.tenantMember.GetAwaitsPromotion() || c.view == nil || len(c.view.Missing(c.member)) > 0)
		case c.tenantMember == nil && !k.cfg.mayHaveQuorum(one):
		case own && c.missingHere():
			missing = true
		case !anywhere:
		case len(newer) > 0:
			missing = c.lostHost() && k.cfg.mayHaveQuorum(one) && c.weak() && c.needs(newer[0].Id)
		default:
			missing = (own || c.lostHost() && k.cfg.mayHaveQuorum(one)) && c.weak()
		}
		if missing {
			names = append(names, one.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return &replication.Lag{Reason: notCaughtUp(names).Error()}
}

// running returns this host's member of a tenant if it is serving, and otherwise nil.
func (k *supervisor) running(t *kvdpb.Tenant) *run {
	if l := k.tenantMember(t.Number); l != nil {
		return l.serving()
	}
	return nil
}

// mayHaveQuorum reports whether this host is connected to the hosts of most of a tenant's voters.
func (c *Config) mayHaveQuorum(t *kvdpb.Tenant) bool {
	voters, up := 0, 0
	for _, tenantMember := range clusterstate.TenantMembers(t) {
		if tenantMember.State != kvdpb.Seat_JOINING {
			voters++
			if c.Alive(tenantMember.Host) {
				up++
			}
		}
	}
	return replication.IsQuorum(up, voters)
}

// tenantCopies is what one host knows about the copies of a tenant's data.
type tenantCopies struct {
	// hosts is the state of the host cluster. view is the tenant's own state, or nil if the tenant
	// has no running member on this host.
	hosts, view *clusterstate.View
	tenant      *kvdpb.Tenant
	// wanted is the number of voting members that the tenant should have.
	wanted int
	// member and seat identify the tenant's member on this host, if there is one.
	member       uint64
	tenantMember *kvdpb.Seat
}

// missingHere reports whether this host has yet to receive a copy without which the tenant has too
// few.
func (c tenantCopies) missingHere() bool {
	others := func(member uint64) bool {
		return member != c.member && c.hosts.KeepsData(clusterstate.TenantMemberOf(c.tenant, member).GetHost())
	}
	switch {
	case c.tenantMember == nil || c.tenantMember.State == kvdpb.Seat_JOINING:
		return c.members(others) < c.wanted
	case c.tenantMember.State == kvdpb.Seat_LEAVING:
		return false
	}
	return c.anyShard(func(d *kvdpb.Descriptor, wanted int) bool {
		return d.VoterOn(c.member) == nil && replication.Voters(d, others) < wanted
	})
}

// weak reports whether the tenant survives fewer failures than the list of hosts suggests.
func (c tenantCopies) weak() bool {
	return replication.Weaker(c.complete(), c.wanted) || c.anyShard(func(d *kvdpb.Descriptor, wanted int) bool {
		return replication.Weaker(replication.Voters(d, c.listed), wanted)
	})
}

// needs reports whether the tenant may lose its quorum if the host is deleted.
func (c tenantCopies) needs(host uint64) bool {
	_, tenantMember := clusterstate.TenantMemberOn(c.tenant, host)
	return tenantMember != nil && tenantMember.State != kvdpb.Seat_JOINING && replication.Tolerates(c.complete()) == 0
}

// listed reports whether clients see the host of a tenant's member in the member list.
func (c tenantCopies) listed(member uint64) bool {
	host := c.hosts.Peer(clusterstate.TenantMemberOf(c.tenant, member).GetHost())
	return host != nil && !host.Unlisted
}

// complete returns how many of the tenant's members on listed hosts are known to have its data. It
// uses only the tenant's record, so a host that runs no member of the tenant can tell too.
func (c tenantCopies) complete() int {
	lasting, replaced := 0, 0
	for member, tenantMember := range clusterstate.TenantMembers(c.tenant) {
		switch leaving := tenantMember.State == kvdpb.Seat_LEAVING; {
		case !c.listed(member):
			// The record keeps this member while its successor receives copies (see rebuilding).
			if leaving {
				replaced++
			}
		// A member that leaves a remaining host will soon be gone, whether or not it has a
		// successor.
		case !leaving || c.hosts.Departs(tenantMember.Host):
			lasting++
		}
	}
	return min(c.members(c.listed), lasting-replaced)
}

// lostHost reports whether one of the tenant's hosts was ever removed.
func (c tenantCopies) lostHost() bool {
	return slices.ContainsFunc(c.tenant.Seats, func(s *kvdpb.Seat) bool { return c.hosts.Member(s.Host) == nil })
}

// members counts the tenant's members that have joined and that include selects.
func (c tenantCopies) members(include func(member uint64) bool) (n int) {
	for member, tenantMember := range clusterstate.TenantMembers(c.tenant) {
		if tenantMember.State != kvdpb.Seat_JOINING && include(member) {
			n++
		}
	}
	return n
}

// anyShard reports whether short is true for one of the tenant's shards, given the number of
// replicas that the shard will get.
func (c tenantCopies) anyShard(short func(d *kvdpb.Descriptor, wanted int) bool) bool {
	if c.view == nil {
		return false
	}
	wanted := min(c.wanted, max(c.view.WantedReplicas(), scheduler.DefaultTenantMembers))
	return slices.ContainsFunc(c.view.Map.Live(), func(d *kvdpb.Descriptor) bool { return short(d, wanted) })
}
