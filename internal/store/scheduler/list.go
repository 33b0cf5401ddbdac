package scheduler

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxListed limits the operations in a list, and the shards of each.
const maxListed = 100

// List describes the running operations, and those that are needed but cannot start. It changes
// nothing. Operations that wait for the same reason are listed as one.
func (s *Scheduler) List(snap Snapshot, now time.Duration) *kvdpb.ListOperationsResponse {
	r := s.newRound(&snap, now)
	var running, waiting []*kvdpb.ScheduledOperation
	for _, op := range s.table {
		if listed := (&kvdpb.ScheduledOperation{What: op.What, Reason: op.Reason, Waiting: op.waiting, Shards: op.Shards}); op.waiting == "" {
			running = append(running, listed)
		} else {
			waiting = append(waiting, listed)
		}
	}
	all := slices.Concat(running, r.listForeign(), waiting, r.listNeeds(), r.listDownMembers())
	n := min(len(all), maxListed)
	return &kvdpb.ListOperationsResponse{Operations: all[:n], Omitted: uint32(len(all) - n)}
}

// listForeign lists the operations that only the shards' descriptors know about.
func (r *round) listForeign() (all []*kvdpb.ScheduledOperation) {
	m := r.snap.View.Map
	for _, d := range m.Live() {
		if doing := clusterstate.Doing(m, d); doing != "" && !r.occupied[d.Shard] && d.Merge.GetRight() != d.Shard {
			all = append(all, &kvdpb.ScheduledOperation{What: fmt.Sprintf("shard %d: %s", d.Shard, doing.Words(d, r.snap.name)),
				Reason: "an operator or an earlier leader started it", Shards: []uint64{d.Shard}})
		}
	}
	return all
}

// listNeeds lists the changes of replicas that have not started.
func (r *round) listNeeds() (all []*kvdpb.ScheduledOperation) {
	r.plan.Decide(true)
	groups, counts := map[[3]string]*kvdpb.ScheduledOperation{}, map[*kvdpb.ScheduledOperation]int{}
	for _, need := range r.plan.Needs() {
		switch {
		case need.Obstacle != "":
		case !need.Repair && !r.settled():
			need.Obstacle = fmt.Sprintf("replicas move once they have been uneven for %v", settleFor)
		default:
			need.Obstacle = "it is about to start"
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
	for _, m := range v.Members {
		down, isDown := r.snap.Down[m.Id]
		if !isDown || r.snap.gone(m.Id) || !slices.ContainsFunc(v.Map.Live(), func(d *kvdpb.Descriptor) bool { return d.VoterOn(m.Id) != nil }) {
			continue
		}
		all = append(all, &kvdpb.ScheduledOperation{
			What: "replace the replicas on " + r.snap.name(m.Id), Reason: fmt.Sprintf("the member has been down for %v", down.Round(time.Second)),
			Waiting: fmt.Sprintf("repairs begin after %v (repair-after-seconds)", clusterstate.RepairAfter(v.Settings)),
		})
	}
	return all
}
