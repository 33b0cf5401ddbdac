package tenant

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Groups implements safety.Tenants: it returns the Raft groups of all tenants. It asks one member
// of each tenant, and the next member if the first does not respond. A tenant for which no member
// responds counts as one Raft group with no running voter.
func (t *Tenants) Groups(ctx context.Context, responding safety.Members) (all []safety.Group) {
	v := t.survey.cfg.HostCluster.View()
	tenants := slices.DeleteFunc(slices.Clone(v.Tenants()), func(t *kvdpb.Tenant) bool { return t.State == kvdpb.Tenant_RESTORING })
	reports := map[uint32][]*kvdpb.SeatsLookResponse_Group{}
	var mu sync.Mutex
	for try := 0; ctx.Err() == nil; try++ {
		requests := map[uint64]*kvdpb.SeatsLookRequest{}
		for _, one := range tenants {
			if host, ok := reporter(one, responding, try); ok && reports[one.Number] == nil {
				requests[host] = &kvdpb.SeatsLookRequest{Numbers: append(requests[host].GetNumbers(), one.Number)}
			}
		}
		if len(requests) == 0 {
			break
		}
		t.survey.each(ctx, slices.Collect(maps.Keys(requests)), func(ctx context.Context, host uint64, other kvdpb.SeatsClient) {
			var resp *kvdpb.SeatsLookResponse
			if other == nil {
				resp = t.supervisor.look(ctx, requests[host])
			} else {
				resp, _ = other.Look(ctx, requests[host])
			}
			mu.Lock()
			defer mu.Unlock()
			for _, g := range resp.GetGroups() {
				reports[g.Number] = append(reports[g.Number], g)
			}
		})
	}
	for _, one := range tenants {
		all = append(all, groupsOf(one, reports[one.Number])...)
	}
	return all
}

// reporter returns the host to ask for the state of tenant t. The candidates are the tenant's hosts
// that are in the set answering. Attempt 0 (the parameter try) gets the first candidate, attempt 1
// the second, and so on. ok is false if no candidate is left.
func reporter(t *kvdpb.Tenant, responding safety.Members, try int) (host uint64, ok bool) {
	for _, tenantMember := range clusterstate.TenantMembers(t) {
		if responding[tenantMember.Host] {
			if try--; try < 0 {
				return tenantMember.Host, true
			}
		}
	}
	return 0, false
}

func groupsOf(t *kvdpb.Tenant, reports []*kvdpb.SeatsLookResponse_Group) (all []safety.Group) {
	name := t.Name
	if t.State == kvdpb.Tenant_DELETED {
		name += tenantspec.DeletedSuffix
	}
	for _, one := range reports {
		g := safety.Group{ID: one.Id, Tenant: name, Wanted: int(one.Wanted)}
		for _, v := range one.Voters {
			g.Voters = append(g.Voters, safety.Voter{Member: v.Host, State: safety.State(v.Standing), Moving: v.Moving})
		}
		all = append(all, g)
	}
	if len(all) > 0 {
		return all
	}
	unknown := safety.Group{ID: placement.Shard, Tenant: name, Wanted: memberCount(t)}
	for _, tenantMember := range clusterstate.TenantMembers(t) {
		unknown.Voters = append(unknown.Voters, safety.Voter{Member: tenantMember.Host, State: safety.Absent})
	}
	return []safety.Group{unknown}
}

// Look implements kvdpb.SeatsServer.
func (s *membersServer) Look(ctx context.Context, req *kvdpb.SeatsLookRequest) (*kvdpb.SeatsLookResponse, error) {
	return s.supervisor.look(ctx, req), nil
}

func (k *supervisor) look(ctx context.Context, req *kvdpb.SeatsLookRequest) *kvdpb.SeatsLookResponse {
	resp := &kvdpb.SeatsLookResponse{}
	var mu sync.Mutex
	// Query the tenant members concurrently, because each of them may have to wait for the same
	// slow host.
	var looking sync.WaitGroup
	wanted := k.minMembers(k.cfg.HostCluster.View())
	for _, l := range k.some(req.Numbers) {
		r := l.serving()
		if r == nil || r.Placement().View().Member(l.member) == nil { // a leaving member has an incomplete view
			continue
		}
		looking.Go(func() {
			groups, t := r.Groups(ctx), l.record.Load()
			mu.Lock()
			defer mu.Unlock()
			for _, g := range groups {
				// Report a wanted voter count of at least the minimum size of a tenant. g.Wanted
				// alone may be too low: it is based on the tenant's current members, and the tenant
				// may be about to get more.
				one := &kvdpb.SeatsLookResponse_Group{Number: t.Number, Id: g.ID, Wanted: uint32(max(g.Wanted, wanted))}
				for _, v := range g.Voters {
					one.Voters = append(one.Voters, &kvdpb.SeatsLookResponse_Voter{
						Host: clusterstate.TenantMemberOf(t, v.Member).GetHost(), Standing: uint32(v.State), Moving: v.Moving,
					})
				}
				resp.Groups = append(resp.Groups, one)
			}
		})
	}
	looking.Wait()
	return resp
}

// minMembers returns the number of members that every tenant gets. Some tenants get more.
func (k *supervisor) minMembers(v *clusterstate.View) int {
	return min(k.cfg.plan(v).Wanted(), scheduler.DefaultTenantMembers)
}
