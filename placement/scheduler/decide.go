package scheduler

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
)

const (
	// settleFor is how long replicas must be uneven over zones or members before they move. Members
	// that start together then get their replicas in one go, and an operator's next command does
	// not find its shard busy because of the previous one.
	settleFor = 10 * time.Second
	// retryAfter is the pause before a rule is tried again that could not act yet.
	retryAfter = 500 * time.Millisecond
)

// Scheduler holds the table of operations and the rules' history. It is not safe for concurrent
// use.
type Scheduler struct {
	table, ended []*Operation
	balancer     *balance.Balancer
	// held lists the replicas that are placed for load, as of the last load report.
	held balance.Held
	// uneven is true if replicas have been uneven since unevenSince.
	uneven      bool
	unevenSince time.Duration
}

// New returns a scheduler without operations or history.
func New() *Scheduler { return &Scheduler{balancer: balance.New()} }

// Decide returns the steps to take now. The caller reports the outcome of each with Report.
//
// now is the time on a monotonic clock. Call Decide again after any step, when the snapshot
// changes, and after the duration next, unless that is 0.
func (s *Scheduler) Decide(snap Snapshot, now time.Duration) (steps []Step, next time.Duration) {
	s.retire(&snap)
	r := s.newRound(&snap, now)
	r.noteEvenness()
	r.applyRules()
	for _, down := range snap.Down {
		r.callAgain(replication.LostAfter - down)
		r.callAgain(clusterstate.RepairAfter(snap.View.Settings) - down)
	}
	if len(r.plan.commands) > 0 { // the rules after the first command have yet to run
		r.callAgain(retryAfter)
	}
	return r.steps, r.next
}

func (r *round) applyRules() {
	for _, rule := range rules {
		rule(r)
	}
}

// noteEvenness records how long replicas have been uneven over zones or members.
func (r *round) noteEvenness() {
	uneven := !r.plan.even()
	if uneven && !r.uneven {
		r.unevenSince = r.now
	}
	r.uneven = uneven
	if uneven {
		r.callAgain(r.unevenSince + settleFor - r.now)
	}
}

// settled reports whether replicas may move for zones and replica counts.
func (r *round) settled() bool {
	return r.snap.Requested || r.uneven && r.now-r.unevenSince >= settleFor
}

// Bottlenecks returns the overloaded members that no rule can relieve, as of the last load report.
func (s *Scheduler) Bottlenecks() []balance.Bottleneck { return slices.Clone(s.balancer.Bottlenecks()) }

// NeedsBoundaries reports whether the next load report should include possible split keys.
func (s *Scheduler) NeedsBoundaries() bool { return s.balancer.NeedsBoundaries() }

// Snapshot is the cluster as one member sees it at one time.
type Snapshot struct {
	View *clusterstate.View
	// Down holds how long each member has been disconnected, or its disk has hung. It includes the
	// members that are being removed. Hung holds those of them that are still connected.
	Down map[uint64]time.Duration
	Hung map[uint64]bool
	// Stalled, which may be nil, returns the members that cannot sync a test write promptly. It
	// also finds a disk that has only just begun to hang, but can take a second.
	Stalled func() map[uint64]bool
	// MayReturn, which may be nil, reports whether a removed member that is down may come back with
	// its data.
	MayReturn func(member uint64) bool
	// Space returns a measurement of disk space, which may be a minute old unless fresh is true.
	// It is a function because most decisions need no measurement. If it is nil, everything fits.
	Space func(fresh bool) *replication.Space
	// Load is nil unless the members have reported their load since the last call of Decide.
	Load *Load
	// Requested is true if an operator has asked for the decision, which then skips settleFor.
	Requested bool
}

// Load holds the members' utilization, and the shards' sizes and request rates.
type Load struct {
	// Observation needs no time and no rules for moves, because Decide adds them.
	Observation balance.Observation
	// View is the cluster state from before the measurement. The rules leave alone the shards that
	// have changed since.
	View *clusterstate.View
	// MergeLimit is the size of the largest shard that a merge can absorb. 0 means no limit.
	MergeLimit int64
}

func (s *Snapshot) alive(member uint64) bool {
	_, down := s.Down[member]
	return !down
}

func (s *Snapshot) downFor(member uint64, long time.Duration) bool {
	since, down := s.Down[member]
	return down && since >= long
}

// lost reports whether the copies to a member should be canceled.
func (s *Snapshot) lost(member uint64) bool { return s.downFor(member, replication.LostAfter) }

// Gone reports whether a member's replicas should be rebuilt elsewhere.
func (s *Snapshot) Gone(member uint64) bool {
	return s.downFor(member, clusterstate.RepairAfter(s.View.Settings))
}

// round is one call of Decide.
type round struct {
	*Scheduler
	snap *Snapshot
	now  time.Duration
	// occupied holds the shards of all operations, and stepped those with a step in this round.
	occupied, stepped map[uint64]bool

	// plan tracks the replica counts, the disk space and the limits on concurrent copies for all
	// rules. placed lists the rules that were applied to it.
	plan   *ShardPlan
	placed []func(*ShardPlan)
	// space is the measurement that the plan uses, if any. Until fresh is true, it may be old.
	space *replication.Space
	fresh bool

	steps []Step
	next  time.Duration
}

func (s *Scheduler) newRound(snap *Snapshot, now time.Duration) *round {
	r := &round{Scheduler: s, snap: snap, now: now, occupied: map[uint64]bool{}, stepped: map[uint64]bool{}, fresh: snap.Requested}
	for _, op := range s.table {
		for _, shard := range op.Shards {
			r.occupied[shard] = true
		}
	}
	r.newPlan()
	return r
}

func (r *round) newPlan() {
	r.plan, r.space = r.snap.ShardPlan(), nil
	r.plan.held, r.plan.occupied = r.held, r.occupied
	if r.snap.Space != nil {
		r.plan.Space = func() *replication.Space {
			r.space = r.snap.Space(r.fresh)
			return r.space
		}
	}
	for _, op := range r.table {
		if op.Kind == Merge {
			r.plan.absorb(op.Shards[1])
		}
	}
}

// place applies a rule to the plan, and starts its commands.
func (r *round) place(rule func(*ShardPlan)) {
	plan, before := r.plan, len(r.plan.commands)
	r.placed = append(r.placed, rule)
	rule(plan)
	if len(plan.commands) == before {
		return
	}
	r.refresh()
	if r.plan == plan {
		r.startCommands(before)
	}
}

// refresh must precede every change of replicas. An old measurement of disk space only serves to
// find that nothing needs to move, so if the plan has used one, refresh plans again.
func (r *round) refresh() {
	if r.fresh {
		return
	}
	r.fresh = true
	if r.space == nil {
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
	for _, cmd := range r.plan.commands[from:] {
		r.start(Step{Operation: replicaOperation(r.snap, cmd, r.plan.reasons[cmd]), Command: cmd})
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
