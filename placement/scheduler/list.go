package scheduler

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxListed limits the operations in a list, and the shards of each.
const maxListed = 100

const aboutToStart = "it is about to start"

// List describes the running operations, and those that are needed but cannot start. It changes
// nothing. Operations that wait for the same reason are listed as one.
func (s *Scheduler) List(snap Snapshot, now time.Duration) *kvdpb.ListOperationsResponse {
	r := s.newRound(&snap, now)
	var running, waiting []*kvdpb.ScheduledOperation
	for _, op := range slices.Concat(r.listTable(), r.listForeign(), r.listForeignTenants()) {
		if op.Waiting == "" {
			running = append(running, op)
		} else {
			waiting = append(waiting, op)
		}
	}
	all := slices.Concat(running, waiting, r.listNeeds(), r.listTenantNeeds(), r.listDownMembers(), r.listLoad())
	n := min(len(all), maxListed)
	return &kvdpb.ListOperationsResponse{Operations: all[:n], Omitted: uint32(len(all) - n)}
}

// listTable lists the operations in the table.
func (r *round) listTable() (all []*kvdpb.ScheduledOperation) {
	for _, op := range r.table {
		listed := &kvdpb.ScheduledOperation{What: op.What, Reason: op.Reason, Waiting: op.waiting, Shards: op.Shards}
		if op.Kind == Tenant {
			listed.Waiting = r.tenantObstacle(op)
		} else if op.receiver != 0 && op.waiting == "" {
			listed.Waiting = r.copyObstacle(r.snap.View.Map.ByID(op.Shards[len(op.Shards)-1]))
		}
		all = append(all, listed)
	}
	return all
}

// copyObstacle returns why a shard's copy has stopped, or "" if it is running or there is none.
func (r *round) copyObstacle(d *kvdpb.Descriptor) string {
	switch joining := d.Changing(); {
	case !joining.GetJoining():
	case !r.snap.alive(joining.Member):
		return r.snap.View.Name(joining.Member) + " is down"
	case r.snap.Space != nil && r.snap.Space(false).Stopped(replication.Copy{Shard: d.Shard, Member: joining.Member}):
		return "the copy does not fit on the disk of " + r.snap.View.Name(joining.Member) + ", or makes no progress"
	}
	return ""
}

// listForeign lists the operations that only the shards' descriptors know about.
func (r *round) listForeign() (all []*kvdpb.ScheduledOperation) {
	m := r.snap.View.Map
	for _, d := range m.Live() {
		if doing := clusterstate.Doing(m, d); doing != "" && !r.occupied[d.Shard] && d.Merge.GetRight() != d.Shard {
			all = append(all, &kvdpb.ScheduledOperation{What: fmt.Sprintf("shard %d: %s", d.Shard, doing.Words(d, r.snap.View.Name)),
				Reason: "an operator or an earlier leader started it", Waiting: r.copyObstacle(d), Shards: []uint64{d.Shard}})
		}
	}
	return all
}

// dryRun applies the rules to a copy of the scheduler, and returns their plan. It skips settleFor,
// and accepts an old measurement of disk space.
func (r *round) dryRun() *ShardPlan {
	dry, snap := &Scheduler{held: r.held}, *r.snap
	for _, op := range r.table {
		if op.Kind != Tenant { // it holds no shard, and retire would modify its lists
			dry.table = append(dry.table, new(*op))
		}
	}
	snap.Load, snap.Requested = nil, true
	if snap.Space != nil {
		snap.Space = func(bool) *replication.Space { return r.snap.Space(false) }
	}
	dry.retire(&snap)
	run := dry.newRound(&snap, r.now)
	run.applyRules()
	return run.plan
}

// listNeeds lists the changes of replicas that have not started.
func (r *round) listNeeds() (all []*kvdpb.ScheduledOperation) {
	groups, counts := map[[3]string]*kvdpb.ScheduledOperation{}, map[*kvdpb.ScheduledOperation]int{}
	for _, need := range r.dryRun().Needs() {
		switch {
		case need.Obstacle != "":
		case !need.Urgent && !r.settled():
			need.Obstacle = fmt.Sprintf("replicas move once they have been uneven for %v", settleFor)
		default:
			need.Obstacle = aboutToStart
		}
		key := [3]string{need.What, need.Reason, need.Obstacle}
		if groups[key] == nil {
			groups[key] = &kvdpb.ScheduledOperation{What: need.What, Reason: need.Reason, Waiting: need.Obstacle}
			all = append(all, groups[key])
		}
		if group := groups[key]; need.Shard != 0 {
			if counts[group]++; counts[group] <= maxListed {
				group.Shards = append(group.Shards, need.Shard)
			}
		}
	}
	for group, n := range counts {
		if n == 1 {
			group.What += fmt.Sprintf(" (shard %d)", group.Shards[0])
		} else {
			group.What += fmt.Sprintf(" (%d shards)", n)
		}
	}
	return all
}

// listDownMembers lists the repairs that wait in case a member returns.
func (r *round) listDownMembers() (all []*kvdpb.ScheduledOperation) {
	v := r.snap.View
	repairs := clusterstate.OrDefault(v.Settings.Repair, true)
	for _, m := range v.Members {
		down, isDown := r.snap.Down[m.Id]
		if !isDown {
			continue
		}
		// Once the member is gone, the needs of its shards and tenants replace this entry. Tenants
		// have no such need while repair is off.
		gone := r.snap.Gone(m.Id)
		shards := !gone && slices.ContainsFunc(v.Map.Live(), func(d *kvdpb.Descriptor) bool { return d.VoterOn(m.Id) != nil })
		if tenants := (!gone || !repairs) && v.TenantMembersOn(m.Id) > 0; !shards && !tenants {
			continue
		}
		waiting := fmt.Sprintf("repairs begin after %v (repair-after-seconds)", clusterstate.RepairAfter(v.Settings))
		if !repairs {
			waiting = "the setting repair is off"
		}
		reason := fmt.Sprintf("the member has been down for %v", down.Round(time.Second))
		if r.snap.Hung[m.Id] {
			reason = fmt.Sprintf("the member's disk has hung for %v", down.Round(time.Second))
		}
		all = append(all, &kvdpb.ScheduledOperation{What: "replace the replicas on " + r.snap.View.Name(m.Id), Reason: reason, Waiting: waiting})
	}
	return all
}

// listLoad lists the splits and the relief that were needed, but not possible, at the last load
// report.
func (r *round) listLoad() (all []*kvdpb.ScheduledOperation) {
	for _, b := range r.balancer.Bottlenecks() {
		name := r.snap.View.Name(b.Member)
		all = append(all, &kvdpb.ScheduledOperation{What: "take load off " + name, Reason: "the member is overloaded", Waiting: name + " " + b.What})
	}
	for _, d := range r.balancer.PostponedSplits() {
		all = append(all, &kvdpb.ScheduledOperation{What: fmt.Sprintf("split shard %d", d.Shard), Reason: d.Why,
			Waiting: "the splits have reached the limit of max-splits-per-minute", Shards: []uint64{d.Shard}})
	}
	return all
}
