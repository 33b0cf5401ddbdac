package node

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduling"
	"github.com/kvd-io/kvd/placement/seating"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// waitingCopies lists the copies that the scheduler cannot start for lack of space.
type waitingCopies struct {
	shards  []scheduling.Wait
	tenants []string
	// weakShards and weakTenants say which of them lack a replica, even counting the members that
	// are briefly down or are being removed.
	weakShards  []uint64
	weakTenants bool
}

// lacksReplicas reports whether a waiting copy would add a replica, and not only move one.
func (w waitingCopies) lacksReplicas() bool { return len(w.weakShards) > 0 || w.weakTenants }

// gone returns a function that reports whether a member has been down long enough for repair.
func (h *Health) gone(v *clusterstate.View) func(member uint64) bool {
	absences := h.c.Placement.Absences()
	return func(member uint64) bool {
		since, away := absences[member]
		return away && time.Since(since) >= clusterstate.RepairAfter(v.Settings)
	}
}

// findWaitingCopies asks the scheduler's planners which copies do not fit into the given space.
// tenants must be a new plan.
func findWaitingCopies(v *clusterstate.View, space *replication.Space, tenants *seating.Plan, alive, gone func(member uint64) bool) (w waitingCopies) {
	serves := func(id uint64) bool { return alive(id) || v.Member(id) != nil && !gone(id) }
	if len(space.Shards) > 0 { // see measureData
		plan := scheduling.NewPlan(v, alive, gone)
		plan.Space = func() *replication.Space { return space }
		w.shards = plan.Waiting()
	}
	for _, s := range w.shards {
		if !s.ForZones && replication.Voters(v.Map.ByID(s.Shard), serves) < v.WantedReplicas() {
			w.weakShards = append(w.weakShards, s.Shard)
		}
	}
	if v.TenantsNeedSpace() {
		tenants.Capacity = v.Capacity(space)
		w.addTenants(tenants, serves)
	}
	return w
}

// addTenants adds the tenants that need a member for which no host has the space.
func (w *waitingCopies) addTenants(plan *seating.Plan, serves func(host uint64) bool) {
	for _, need := range plan.Needs(false) {
		if need.Obstacle != seating.NoSpace {
			continue
		}
		serving := 0
		for _, seat := range clusterstate.Seats(need.Tenant) {
			if seat.State != kvdpb.Seat_LEAVING && serves(seat.Host) {
				serving++
			}
		}
		w.tenants, w.weakTenants = append(w.tenants, need.Tenant.Name), w.weakTenants || serving < plan.Voters(need.Tenant)
	}
}

// describe returns the warning about the waiting copies, or an empty string if there are none.
func (w waitingCopies) describe(shards uint32) string {
	var parts []string
	if len(w.shards) > 0 {
		parts = append(parts, fmt.Sprintf("copies of %d of %d shards cannot start: %s", len(w.shards), shards, w.shards[0].Reason))
	}
	if len(w.tenants) > 0 {
		which := "tenant " + w.tenants[0]
		if len(w.tenants) > 1 {
			which = fmt.Sprintf("%d tenants (for example, %s)", len(w.tenants), w.tenants[0])
		}
		parts = append(parts, "copies of "+which+" cannot start: "+seating.NoSpace)
	}
	return strings.Join(parts, "; ")
}

// correctAdvice replaces all advice to wait for copies or to start the scheduler, because neither
// helps while the copies wait for space. remedy says how to get that space.
func (w waitingCopies) correctAdvice(status *kvdpb.StatusResponse, remedy string) {
	if len(w.shards) > 0 && status.Zones.GetCommand() == suggest.Host.Command("shard rebalance") {
		status.Zones.Advice, status.Zones.Command = "the replicas need more space to spread across zones: "+remedy, ""
	}
	noSpace := "no member has the space for the missing replicas: " + remedy
	for _, p := range status.Problems {
		weak := slices.ContainsFunc(w.weakShards, func(id uint64) bool { return slices.Contains(p.Shards, id) })
		switch {
		case p.Kind == kvdpb.Problem_UNDER_REPLICATED && weak:
			p.Advice, p.Command = noSpace, ""
		case p.Kind == kvdpb.Problem_NOTHING_TO_SPARE && (weak || w.weakTenants) && strings.HasPrefix(p.Advice, keepMembersAdvice):
			p.Advice, p.Command = keepMembersAdvice+"; "+noSpace, ""
		case p.Kind == kvdpb.Problem_MEMBER_NOT_READY && w.lacksReplicas():
			p.Advice, p.Command = "if it waits for copies, they need more space first: "+remedy+". Otherwise, check its log and disk", ""
		}
	}
	t := status.FaultTolerance
	if t.GetAdvice() == addingReplicasAdvice && len(w.weakShards) > 0 || t.GetAdvice() == addingTenantMembersAdvice && w.weakTenants {
		t.Advice, t.Command = noSpace, ""
	}
}
