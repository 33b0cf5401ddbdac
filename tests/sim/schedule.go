package sim

import (
	"time"

	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// schedule calls the scheduler whenever the leader would, and carries out its steps.
func (w *World) schedule() {
	if !w.alive(w.sequencer) {
		return
	}
	reports := w.now%balanceInterval == 0
	if !reports && w.decided.index == w.index && w.decided.livenessVersion == w.livenessVersion && w.now < w.decided.until {
		return
	}
	snap := w.snapshot()
	if reports {
		snap.Load = &scheduler.Load{Observation: w.observe(), View: snap.View}
	}
	steps, next := w.scheduler.Decide(snap, w.now)
	w.decided.index, w.decided.livenessVersion, w.decided.until = w.index, w.livenessVersion, never
	if next > 0 {
		w.decided.until = w.now + next
	}
	for _, step := range steps {
		if w.onStep != nil {
			w.onStep(step)
		}
		w.take(step)
	}
	w.scheduler.TakeEnded()
}

// snapshot returns the cluster as the leader sees it, without load.
func (w *World) snapshot() scheduler.Snapshot {
	snap := scheduler.Snapshot{View: w.currentView(), Down: map[uint64]time.Duration{}, Space: w.space}
	for _, m := range w.members {
		if !m.up {
			snap.Down[m.id] = w.now - m.since
		}
	}
	return snap
}

// take carries out one step, and reports its outcome to the scheduler.
func (w *World) take(step scheduler.Step) {
	w.counts.LastDecision = w.now
	op, core := step.Operation, w.scheduler
	if step.Command == nil {
		w.beginSplit(w.shard(op.Shards[0]), op.SplitKeys, func(err error) {
			core.Report(step, nil, err)
			w.decided.until = 0
		})
		return
	}
	res := w.apply(step.Command)
	err := rejection(res)
	core.Report(step, res, err)
	if err != nil {
		return
	}
	switch c := step.Command.Command.(type) {
	case *kvdpb.PlacementCommand_BeginMerge:
		w.merges = append(w.merges, merge{res.Descriptor_.Merge, w.now + mergeTime})
	case *kvdpb.PlacementCommand_PreferOwner:
		s := w.shard(c.PreferOwner.Shard)
		w.counts.Transfers++
		s.handed++
		w.settleOwner(s)
	default:
		w.beginChange(step.Command)
	}
}
