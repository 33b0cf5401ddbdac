package scheduler

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// balance applies a rule of package balance if there is a new load report, and starts its
// decisions.
func (r *round) balance(rule func(*balance.Balancer, balance.Observation) []balance.Decision) {
	if r.snap.Load == nil {
		return
	}
	if !r.observed {
		r.observe()
	}
	for _, d := range rule(r.balancer, r.snap.Load.Observation) {
		if d.Kind == balance.Merge {
			r.startMerge(d)
			continue
		}
		step := r.firstStep(d)
		step.Operation.Reason, step.Operation.ForLoad = d.Why, true
		r.start(step)
	}
}

// observe completes the load report with what the scheduler knows, and shows it to the balancer.
func (r *round) observe() {
	o, then, now := &r.snap.Load.Observation, r.snap.Load.View.Map, r.snap.View.Map
	o.Now, o.Moves, o.CanMerge = r.now, r, r.canMerge
	for i := range o.Shards {
		s := &o.Shards[i]
		s.Busy = s.Busy || r.occupied[s.ID] || then != now && then.ByID(s.ID) != now.ByID(s.ID)
	}
	r.balancer.Observe(*o)
	r.observed = true
}

// firstStep returns the step that carries out a split, a move or a transfer.
func (r *round) firstStep(d balance.Decision) Step {
	op := &Operation{Kind: Transfer, Shards: []uint64{d.Shard}, What: fmt.Sprintf("let any member own shard %d", d.Shard)}
	switch d.Kind {
	case balance.Move:
		cmd := r.plan.Reserved(d.Shard)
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

// canMerge reports whether the right shard is small enough to be absorbed, and fits on the left
// shard's members. A merge copies the right shard even where both have a replica.
func (r *round) canMerge(left, right balance.Shard) bool {
	if limit := r.snap.Load.MergeLimit; limit > 0 && right.TotalBytes > limit {
		return false
	}
	return !slices.ContainsFunc(left.Voters, func(member uint64) bool {
		fits, known := r.plan.Fits(r.snap.View.Map.ByID(right.ID), member)
		return known && !fits
	})
}

// Summary is the scheduler's response to a load report.
type Summary struct {
	// Decisions describes the operations that the report has caused.
	Decisions   []string
	Bottlenecks []balance.Bottleneck
	// NeedsBoundaries asks for possible split keys in the next report.
	NeedsBoundaries bool
}
