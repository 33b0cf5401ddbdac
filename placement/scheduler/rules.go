package scheduler

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// rules lists all rules for shards, most urgent first. The manual lists them in the same order.
var rules = []func(*round){
	(*round).cancelCopies,
	(*round).repair,
	(*round).continueMerges,
	(*round).relieveDisks,
	(*round).spreadZones,
	(*round).applyLoadRules,
	(*round).evenCounts,
}

// LoadRules is the part of the list that runs only when the members have reported their load.
var LoadRules = []balance.Rule{
	(*balance.Balancer).Split,
	(*balance.Balancer).Merge,
	(*balance.Balancer).Gather,
	(*balance.Balancer).Relieve,
	(*balance.Balancer).EvenOwners,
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
	r.place((*ShardPlan).cancelStuck)
}

// repair gives every shard its replica count on running members.
func (r *round) repair() { r.place((*ShardPlan).repair) }

// relieveDisks moves replicas off the members that are short of space.
func (r *round) relieveDisks() { r.place((*ShardPlan).relieve) }

// spreadZones moves apart the replicas of a shard that share a zone.
func (r *round) spreadZones() {
	if r.settled() {
		r.place((*ShardPlan).spreadZones)
	}
}

// evenCounts gives the members equal numbers of replicas. It leaves the replicas that the rules for
// load have placed.
func (r *round) evenCounts() {
	if r.settled() {
		r.place((*ShardPlan).evenCounts)
	}
}

// applyLoadRules shows a new load report to the balancer, and starts the decisions of LoadRules.
func (r *round) applyLoadRules() {
	if r.snap.Load == nil {
		return
	}
	o, then, now := r.snap.Load.Observation, r.snap.Load.View.Map, r.snap.View.Map
	o.Now, o.Moves = r.now, r
	for i := range o.Members {
		if m := &o.Members[i]; r.snap.Hung[m.ID] {
			m.Alive, m.Connected = false, false
		}
	}
	for i := range o.Shards {
		s := &o.Shards[i]
		s.Busy = s.Busy || r.occupied[s.ID] || then != now && then.ByID(s.ID) != now.ByID(s.ID)
	}
	r.balancer.Observe(o)
	for _, rule := range LoadRules {
		for _, d := range r.balancer.Apply(rule, o) {
			if d.Kind == balance.Merge {
				r.startMerge(d)
				continue
			}
			step := r.firstStep(d)
			step.Operation.Reason, step.Operation.ForLoad = d.Why, true
			r.start(step)
		}
	}
	r.held = r.balancer.Held(o)
	r.plan.held = r.held
}

// firstStep returns the step that carries out a split, a move or a transfer.
func (r *round) firstStep(d balance.Decision) Step {
	op := &Operation{Kind: Transfer, Shards: []uint64{d.Shard}, What: fmt.Sprintf("let any member own shard %d", d.Shard)}
	switch d.Kind {
	case balance.Move:
		cmd := r.plan.reserved(d.Shard)
		return Step{Operation: replicaOperation(r.snap, cmd, ""), Command: cmd}
	case balance.Split:
		keys := slices.Concat([][]byte{d.Key}, d.MoreKeys)
		var shown []string
		for _, key := range keys {
			shown = append(shown, keyspace.Format(key))
		}
		op.Kind, op.What = Split, fmt.Sprintf("split shard %d at %s", d.Shard, strings.Join(shown, " and "))
		op.SplitKeys = keys
		return Step{Operation: op}
	case balance.HandOver:
		op.What = fmt.Sprintf("transfer shard %d to %s", d.Shard, r.snap.View.Name(d.Member))
	}
	return Step{Operation: op, Command: &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_PreferOwner{
		PreferOwner: &kvdpb.PreferOwner{Shard: d.Shard, Member: d.Member, Automatic: true}}}}
}

// CanMove implements balance.Moves.
func (r *round) CanMove(shard, from, to uint64) bool {
	r.refresh()
	return r.plan.CanMove(shard, from, to)
}

// Reserve implements balance.Moves.
func (r *round) Reserve(shard, from, to uint64) bool {
	r.refresh()
	return r.plan.Reserve(shard, from, to)
}

// CanMerge implements balance.Moves. The right shard must be small enough to be absorbed, and fit
// on the left shard's members. A merge copies the right shard even where both have a replica.
func (r *round) CanMerge(left, right balance.Shard) bool {
	if limit := r.snap.Load.MergeLimit; limit > 0 && right.TotalBytes > limit {
		return false
	}
	return !slices.ContainsFunc(left.Voters, func(member uint64) bool {
		fits, known := r.plan.Fits(r.snap.View.Map.ByID(right.ID), member)
		return known && !fits
	})
}
