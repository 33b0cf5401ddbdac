package sim

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduling"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// change is a replica addition or removal in progress.
type change struct {
	shard   *simShard
	replica uint64
	// to is the member that receives the new replica, or 0 for a removal.
	to uint64
	// left is the number of bytes still to copy, and ready is the earliest time at which the
	// current step can finish.
	left  float64
	ready time.Duration
}

// schedule runs the scheduler once and starts the changes that it decides on.
func (w *World) schedule() {
	if !w.alive(w.sequencer) {
		return
	}
	w.updateLiveness()
	v := w.currentView()
	if w.settledAt.version == v.Map.Version() && w.settledAt.livenessVersion == w.livenessVersion {
		// Skip the scheduler. It is a pure function, and it decided nothing the last time it had
		// this input.
		return
	}
	commands := clusterstate.GiveUps(v, func(m uint64) bool { return w.downFor(m, lostAfter) })
	commands = append(commands, w.plan().Decide(true)...)
	for _, cmd := range commands {
		w.begin(cmd)
	}
	if len(commands) == 0 {
		w.settledAt.version, w.settledAt.livenessVersion = v.Map.Version(), w.livenessVersion
	}
}

func (w *World) plan() *scheduling.Plan {
	after := clusterstate.RepairAfter(w.view.Settings)
	plan := scheduling.NewPlan(w.view, w.alive, func(m uint64) bool { return w.downFor(m, after) })
	plan.Held = w.held
	return plan
}

// updateLiveness increments livenessVersion if a member's liveness has changed since the last call,
// so that the scheduler runs again. These events count as a change:
//   - A member has been down for lostAfter.
//   - A member has been down for the time after which its replicas are repaired.
//   - A member has restarted after being down for that long.
func (w *World) updateLiveness() {
	after := clusterstate.RepairAfter(w.view.Settings)
	for i, long := range []time.Duration{lostAfter, after} {
		for _, m := range w.members {
			at := int(m.id-1)*2 + i
			for at >= len(w.lastGone) {
				w.lastGone = append(w.lastGone, false)
			}
			if gone := w.downFor(m.id, long); gone != w.lastGone[at] {
				w.lastGone[at] = gone
				w.livenessVersion++
			}
		}
	}
}

// begin applies a scheduler command, and starts simulating the replica change that the shard's
// owner would carry out.
func (w *World) begin(cmd *kvdpb.PlacementCommand) {
	if w.apply(cmd).Rejection != kvdpb.PlacementResult_NONE {
		return
	}
	w.counts.LastDecision = w.now
	switch c := cmd.Command.(type) {
	case *kvdpb.PlacementCommand_AddReplica:
		s := w.shard(c.AddReplica.Shard)
		s.added++
		d := w.descriptor(s)
		moves := slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool {
			return r.Replica == c.AddReplica.Replaces && w.alive(r.Member)
		})
		if moves {
			w.counts.Moves++
		} else {
			w.counts.Repairs++
		}
		w.counts.Copied += s.bytes
		w.changes = append(w.changes, &change{shard: s, to: c.AddReplica.Member, left: s.bytes, ready: w.now + stepTime,
			replica: d.Replicas[len(d.Replicas)-1].Replica})
	case *kvdpb.PlacementCommand_RemoveReplica:
		s := w.shard(c.RemoveReplica.Shard)
		w.counts.Removals++
		w.changes = slices.DeleteFunc(w.changes, func(c *change) bool { return c.shard == s })
		w.changes = append(w.changes, &change{shard: s, replica: c.RemoveReplica.Replica, ready: w.now + stepTime})
	}
}

// progress advances all elections, splits and replica changes by one tick.
func (w *World) progress() {
	w.advanceElections()
	w.advanceSplits()
	receives, sends := make([]int, len(w.members)), make([]int, len(w.members))
	for _, c := range w.changes {
		if w.copying(c) {
			receives[c.to-1]++
			sends[c.shard.owner-1]++
		}
	}
	w.changes = slices.DeleteFunc(w.changes, func(c *change) bool {
		if w.copying(c) {
			c.left -= w.cfg.Bandwidth / float64(max(receives[c.to-1], sends[c.shard.owner-1])) * tick.Seconds()
		}
		return w.advanceChange(c)
	})
}

// copying reports whether a change is currently transferring data.
func (w *World) copying(c *change) bool {
	return c.to != 0 && c.left > 0 && w.alive(c.to) && c.shard.owner != 0
}

// advanceChange takes the next step of a change if that step is due, and reports whether the change
// is complete.
func (w *World) advanceChange(c *change) (done bool) {
	s := c.shard
	if w.now < c.ready || c.left > 0 || s.owner == 0 || !w.alive(s.owner) {
		return false
	}
	if c.to != 0 {
		if !w.alive(c.to) {
			return false
		}
		w.apply(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_PromoteReplica{
			PromoteReplica: &kvdpb.PromoteReplica{Shard: s.id, Replica: c.replica}}})
		leaving := slices.IndexFunc(w.descriptor(s).Replicas, func(r *kvdpb.Replica) bool { return r.Leaving })
		if leaving >= 0 {
			c.to, c.replica, c.ready = 0, w.descriptor(s).Replicas[leaving].Replica, w.now+stepTime
		}
		w.settleOwner(s)
		return leaving < 0
	}
	w.apply(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_DropReplica{
		DropReplica: &kvdpb.DropReplica{Shard: s.id, Replica: c.replica}}})
	w.settleOwner(s)
	return true
}
