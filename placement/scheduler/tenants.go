package scheduler

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// TenantPlan returns the planner that assigns tenant members to hosts. The host cluster's replica
// count determines how many members each tenant gets. The planner ignores disk space.
func (s *Snapshot) TenantPlan() *TenantPlan {
	v := s.View
	p := NewTenantPlan(nil, v.Tenants())
	repairs := clusterstate.OrDefault(v.Settings.Repair, true)
	for _, m := range slices.Concat(v.Members, v.Departing) {
		if m.Name == "" {
			continue
		}
		h := Host{ID: m.Id, Zone: m.Zone, Alive: s.alive(m.Id), Lost: repairs && s.Gone(m.Id) && !v.Departs(m.Id)}
		switch {
		case v.Departs(h.ID):
			p.departing, p.awaitsSpace[h.ID] = append(p.departing, h), v.AwaitsSpace(h.ID)
		case v.Member(h.ID).GetLearner():
			p.learners = append(p.learners, h)
		default:
			p.hosts = append(p.hosts, h)
		}
	}
	p.replicas, p.scales = v.PlannedReplicas(), v.ReplicasScale()
	// The host cluster's scheduler checks that five replicas fit before it adds the first of them.
	p.unchecked = v.Settings.Replicas == nil && !replication.Exceeds(v.Map.Live(), DefaultTenantMembers)
	return p
}

// TenantPlanWithSpace is like TenantPlan, but also considers disk space if tenants may be copied.
func (s *Snapshot) TenantPlanWithSpace(fresh bool) *TenantPlan {
	p := s.TenantPlan()
	if s.Space != nil && s.View.TenantsNeedSpace() {
		p.Capacity = s.View.Capacity(s.Space(fresh))
	}
	return p
}

func (s *Snapshot) balances() bool {
	return clusterstate.OrDefault(s.View.Settings.BalanceReplicas, true)
}

// MoveTenants returns the next records of the tenants whose members should change, and an operation
// for each. The caller proposes the records, and reports the outcome with ReportTenants.
func MoveTenants(snap Snapshot) (records []*kvdpb.Tenant, ops []*Operation) {
	if len(snap.TenantPlanWithSpace(false).Decide(snap.balances())) == 0 {
		return nil, nil
	}
	plan := snap.TenantPlanWithSpace(true) // the measurement may have been too old to act on
	records = plan.Decide(snap.balances())
	for _, next := range records {
		old := snap.View.Tenant(next.Number)
		op := tenantOperation(&snap, next, func(member uint64, tenantMember *kvdpb.Seat) bool {
			was := clusterstate.TenantMemberOf(old, member)
			return was == nil || was.State != tenantMember.State
		})
		op.Reason = plan.Reason(next.Number)
		if plan.Capacity != nil {
			op.Bytes = plan.Capacity.Tenant(next.Number).Bytes * int64(len(op.joins))
		}
		ops = append(ops, op)
	}
	return records, ops
}

// tenantOperation returns the operation for those of a tenant's joining and leaving members that
// include accepts.
func tenantOperation(snap *Snapshot, t *kvdpb.Tenant, include func(member uint64, tenantMember *kvdpb.Seat) bool) *Operation {
	op := &Operation{Kind: Tenant, tenant: t.Number}
	var from, to []string
	for member, tenantMember := range clusterstate.TenantMembers(t) {
		if tenantMember.State == kvdpb.Seat_SEATED || !include(member, tenantMember) {
			continue
		}
		op.TenantMembers = append(op.TenantMembers, member)
		if tenantMember.State == kvdpb.Seat_JOINING {
			op.joins, to = append(op.joins, member), append(to, snap.View.Name(tenantMember.Host))
		} else {
			op.leaves, from = append(op.leaves, member), append(from, snap.View.Name(tenantMember.Host))
		}
	}
	switch name, from, to := eventlog.Tenant(t), strings.Join(from, " and "), strings.Join(to, " and "); {
	case from == "":
		op.What = fmt.Sprintf("add %s to %s", name, to)
	case to == "":
		op.What = fmt.Sprintf("remove %s from %s", name, from)
	default:
		op.What = fmt.Sprintf("move %s from %s to %s", name, from, to)
	}
	return op
}

// ReportTenants adds the operations of MoveTenants to the table, or ends them if their proposal has
// failed. Later snapshots must include the proposed records.
func (s *Scheduler) ReportTenants(ops []*Operation, err error, now time.Duration) {
	for _, op := range ops {
		op.Began, s.table = now, append(s.table, op)
		if err != nil {
			s.end(op, err)
		}
	}
}

var (
	errTenantPurged = errors.New("the tenant was purged")
	errLeaveUndone  = errors.New("the tenant keeps its member")
)

// tenantOutcome updates an operation from its tenant's record, and reports whether it is over.
func (op *Operation) tenantOutcome(snap *Snapshot) (over bool, err error) {
	t := snap.View.Tenant(op.tenant)
	if t == nil {
		return true, errTenantPurged
	}
	in := func(state kvdpb.Seat_State) func(uint64) bool {
		return func(member uint64) bool { return clusterstate.TenantMemberOf(t, member).GetState() == state }
	}
	op.joins, op.leaves = slices.DeleteFunc(op.joins, in(kvdpb.Seat_SEATED)), slices.DeleteFunc(op.leaves, in(kvdpb.Seat_GONE))
	switch {
	case slices.ContainsFunc(op.joins, in(kvdpb.Seat_LEAVING)), slices.ContainsFunc(op.joins, in(kvdpb.Seat_GONE)):
		return true, errCanceled
	case slices.ContainsFunc(op.leaves, in(kvdpb.Seat_SEATED)):
		return true, errLeaveUndone
	}
	return len(op.joins)+len(op.leaves) == 0, nil
}

// tenantObstacle returns why a tenant's operation has stopped, or "".
func (r *round) tenantObstacle(op *Operation) string {
	for _, member := range op.joins {
		switch tenantMember := clusterstate.TenantMemberOf(r.snap.View.Tenant(op.tenant), member); {
		case tenantMember.GetState() != kvdpb.Seat_JOINING:
		case !r.snap.alive(tenantMember.Host):
			return r.snap.View.Name(tenantMember.Host) + " is down"
		case tenantMember.AwaitsPromotion && r.snap.View.Member(tenantMember.Host).GetLearner():
			return r.snap.View.Name(tenantMember.Host) + " has the data, but is still a learner"
		}
	}
	return ""
}

// listForeignTenants lists the changes of members that only the tenants' records know about.
func (r *round) listForeignTenants() (all []*kvdpb.ScheduledOperation) {
	known := map[uint64]bool{}
	for _, op := range r.table {
		for _, member := range op.TenantMembers {
			known[member] = true
		}
	}
	for _, t := range r.snap.View.Tenants() {
		op := tenantOperation(r.snap, t, func(member uint64, _ *kvdpb.Seat) bool { return !known[member] })
		if len(op.TenantMembers) > 0 {
			all = append(all, &kvdpb.ScheduledOperation{What: op.What, Reason: "the tenant or an earlier decision started it", Waiting: r.tenantObstacle(op)})
		}
	}
	return all
}

// listTenantNeeds lists the changes of tenant members that have not started.
func (r *round) listTenantNeeds() (all []*kvdpb.ScheduledOperation) {
	if len(r.snap.View.Tenants()) == 0 {
		return nil
	}
	groups, counts := map[[2]string]*kvdpb.ScheduledOperation{}, map[*kvdpb.ScheduledOperation]int{}
	for _, need := range r.snap.TenantPlanWithSpace(false).Needs(r.snap.balances()) {
		key := [2]string{need.Reason, need.Obstacle}
		if groups[key] == nil {
			groups[key] = &kvdpb.ScheduledOperation{What: "change the members of " + eventlog.Tenant(need.Tenant),
				Reason: need.Reason, Waiting: cmp.Or(need.Obstacle, aboutToStart)}
			all = append(all, groups[key])
		}
		counts[groups[key]]++
	}
	for group, n := range counts {
		if n > 1 {
			group.What += fmt.Sprintf(" and %d more", n-1)
		}
	}
	return all
}
