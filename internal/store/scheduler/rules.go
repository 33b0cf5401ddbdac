package scheduler

import (
	"github.com/kvd-io/kvd/placement/balance"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduling"
)

// rules lists all rules for shards, most urgent first. The manual lists them in the same order.
var rules = []func(*round){
	(*round).cancelCopies,
	(*round).repair,
	(*round).continueMerges,
	(*round).relieveDisks,
	(*round).spreadZones,
	(*round).splitShards,
	(*round).mergeShards,
	(*round).gatherOwners,
	(*round).relieveOverload,
	(*round).evenOwners,
	(*round).evenCounts,
}

// cancelCopies cancels the copies that cannot finish, or that a canceled removal has left.
func (r *round) cancelCopies() {
	for _, cmd := range clusterstate.GiveUps(r.snap.View, r.snap.lost) {
		r.start(Step{Operation: replicaOperation(r.snap, cmd, "the member that receives the copy is down or was removed"), Command: cmd})
	}
	for _, op := range r.table {
		if v := r.snap.View; op.forRemoval {
			d := v.Map.ByID(op.Shards[0])
			if copying := d.Changing(); copying.GetJoining() && v.Member(d.ReplicaByID(op.leaving).GetMember()) != nil {
				cmd := clusterstate.Removal(d, copying)
				r.start(Step{Operation: replicaOperation(r.snap, cmd, "the removal that needed the copy was canceled"), Command: cmd})
			}
		}
	}
	r.place((*scheduling.Plan).Cancel)
}

// repair gives every shard its replica count on running members.
func (r *round) repair() { r.place((*scheduling.Plan).Repair) }

// relieveDisks moves replicas off the members that are short of space.
func (r *round) relieveDisks() { r.place((*scheduling.Plan).Relieve) }

// spreadZones moves apart the replicas of a shard that share a zone.
func (r *round) spreadZones() {
	if r.settled() {
		r.place((*scheduling.Plan).SpreadZones)
	}
}

// splitShards splits the shards that are too large or have too many writes.
func (r *round) splitShards() { r.balance((*balance.Balancer).Split) }

// mergeShards merges idle neighbors, and undoes splits that have no use.
func (r *round) mergeShards() { r.balance((*balance.Balancer).Merge) }

// gatherOwners returns shards to the leader after an overload, or for cross-shard transactions.
func (r *round) gatherOwners() { r.balance((*balance.Balancer).Gather) }

// relieveOverload splits, transfers and moves the shards of overloaded members.
func (r *round) relieveOverload() { r.balance((*balance.Balancer).Relieve) }

// evenOwners evens out the load of the owners that do not follow the leader.
func (r *round) evenOwners() { r.balance((*balance.Balancer).EvenOwners) }

// evenCounts gives the members equal numbers of replicas. It leaves the replicas that the rules for
// load have placed.
func (r *round) evenCounts() {
	if r.observed {
		r.held = r.balancer.Held(r.snap.Load.Observation)
		r.plan.Held = r.held
	}
	if r.settled() {
		r.place((*scheduling.Plan).EvenCounts)
	}
}
