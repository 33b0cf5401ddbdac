package scheduler

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/scheduling"
)

// round is one call of Decide.
type round struct {
	*Scheduler
	snap *Snapshot
	now  time.Duration
	// occupied holds the shards of all operations, and stepped those with a step in this round.
	occupied, stepped map[uint64]bool

	// plan tracks the replica counts, the disk space and the limits on concurrent copies for all
	// rules. placed lists the rules that were applied to it.
	plan   *scheduling.Plan
	placed []func(*scheduling.Plan)
	// space is the measurement that the plan uses, if any. Until fresh is true, it may be old.
	space *replication.Space
	fresh bool
	// observed is true once the balancer has seen the snapshot's load.
	observed bool

	steps []Step
	next  time.Duration
}

func (s *Scheduler) newRound(snap *Snapshot, now time.Duration) *round {
	r := &round{Scheduler: s, snap: snap, now: now, occupied: map[uint64]bool{}, stepped: map[uint64]bool{}, fresh: snap.Asked}
	for _, op := range s.table {
		for _, shard := range op.Shards {
			r.occupied[shard] = true
		}
	}
	r.newPlan()
	return r
}

func (r *round) newPlan() {
	r.plan, r.space = r.snap.Plan(), nil
	r.plan.Held = r.held
	r.plan.Occupied = func(shard uint64) bool { return r.occupied[shard] }
	if r.snap.Space != nil {
		r.plan.Space = func() *replication.Space {
			r.space = r.snap.Space(r.fresh)
			return r.space
		}
	}
	for _, op := range r.table {
		if op.Kind == Merge {
			r.plan.Absorb(op.Shards[1])
		}
	}
}

// place applies a rule of package scheduling, and starts its commands.
func (r *round) place(rule func(*scheduling.Plan)) {
	plan, before := r.plan, len(r.plan.Commands())
	r.placed = append(r.placed, rule)
	if rule(plan); len(plan.Commands()) == before {
		return
	}
	if r.refresh(); r.plan == plan {
		r.startCommands(before)
	}
}

// refresh must precede every change of replicas. An old measurement of disk space only serves to
// find that nothing needs to move, so if the plan has used one, refresh plans again.
func (r *round) refresh() {
	if r.fresh {
		return
	}
	if r.fresh = true; r.space == nil {
		return
	}
	r.newPlan()
	for _, rule := range r.placed {
		rule(r.plan)
	}
	r.startCommands(0)
}

// startCommands starts an operation for each of the plan's commands from the given index on.
func (r *round) startCommands(from int) {
	for _, cmd := range r.plan.Commands()[from:] {
		r.start(Step{Operation: replicaOperation(r.snap, cmd, r.plan.Reason(cmd)), Command: cmd})
	}
}

// start adds an operation to the table and takes its first step, unless an earlier rule has taken a
// step for its shard.
func (r *round) start(step Step) {
	op := step.Operation
	if r.hasStep(op) {
		return
	}
	if add := step.Command.GetAddReplica(); add != nil && r.space != nil && r.snap.View.Map.ByID(add.Shard).ReplicaOn(add.Member) == nil {
		op.Bytes = r.space.Shards[add.Shard]
	}
	op.Began, r.table = r.now, append(r.table, op)
	r.take(step)
}

func (r *round) hasStep(op *Operation) bool {
	return slices.ContainsFunc(op.Shards, func(shard uint64) bool { return r.stepped[shard] })
}

func (r *round) take(step Step) {
	for _, shard := range step.Operation.Shards {
		r.occupied[shard], r.stepped[shard] = true, true
	}
	r.steps = append(r.steps, step)
}

// callAgain asks for the next call of Decide within the given time, if that is positive.
func (r *round) callAgain(after time.Duration) {
	if after > 0 && (r.next == 0 || after < r.next) {
		r.next = after
	}
}
