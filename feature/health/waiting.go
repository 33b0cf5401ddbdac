package health

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// waitingCopies lists the copies that the scheduler cannot start for lack of space.
type waitingCopies struct {
	shards  []scheduler.WaitingCopy
	tenants []string
	// weakShards and weakTenants say which of them lack a replica, even counting the members that
	// are briefly down or are being removed.
	weakShards  []uint64
	weakTenants bool
}

// lacksReplicas reports whether a waiting copy would add a replica, and not only move one.
func (w waitingCopies) lacksReplicas() bool { return len(w.weakShards) > 0 || w.weakTenants }

// weakens reports whether one of the shards lacks a replica because its copy waits.
func (w waitingCopies) weakens(shards []uint64) bool {
	return slices.ContainsFunc(w.weakShards, func(id uint64) bool { return slices.Contains(shards, id) })
}

// findWaitingCopies asks the scheduler's planners which copies do not fit into the given space.
func findWaitingCopies(snap *scheduler.Snapshot, space *replication.Space) (w waitingCopies) {
	v := snap.View
	serves := func(id uint64) bool {
		_, down := snap.Down[id]
		return v.Peer(id) != nil && !down || v.Member(id) != nil && !snap.Gone(id)
	}
	if len(space.Shards) > 0 { // see measureData
		plan := snap.ShardPlan()
		plan.Space = func() *replication.Space { return space }
		w.shards = plan.Waiting()
	}
	for _, s := range w.shards {
		if !s.ForZones && replication.Voters(v.Map.ByID(s.Shard), serves) < v.WantedReplicas() {
			w.weakShards = append(w.weakShards, s.Shard)
		}
	}
	if v.TenantsNeedSpace() {
		tenants := snap.TenantPlan()
		tenants.Capacity = v.Capacity(space)
		w.addTenants(tenants, serves)
	}
	return w
}

// addTenants adds the tenants that need a member for which no host has the space.
func (w *waitingCopies) addTenants(plan *scheduler.TenantPlan, serves func(host uint64) bool) {
	for _, need := range plan.Needs(false) {
		if need.Obstacle != scheduler.NoHostSpace {
			continue
		}
		serving := 0
		for _, tenantMember := range clusterstate.TenantMembers(need.Tenant) {
			if tenantMember.State != kvdpb.Seat_LEAVING && serves(tenantMember.Host) {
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
		parts = append(parts, "copies of "+which+" cannot start: "+scheduler.NoHostSpace)
	}
	return strings.Join(parts, "; ")
}

// spaceLimits says what the members' disk space rules out. Neither waiting nor starting the
// scheduler helps a copy that does not fit, so the status must advise something else. The zero
// value rules out nothing.
type spaceLimits struct {
	waitingCopies
	// replicas is the highest replica count that fits, or 0 if it is unknown.
	replicas int
	// remedy says how to get the space for the waiting copies.
	remedy string
}

// missingReplicasAdvice is the advice for replicas that cannot be added for lack of space.
func (l spaceLimits) missingReplicasAdvice() string {
	return "no member has the space for the missing replicas: " + l.remedy
}
