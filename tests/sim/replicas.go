package sim

import (
	"slices"
	"time"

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

// beginChange starts simulating the replica change that the shard's owner would carry out after a
// command was applied.
func (w *World) beginChange(cmd *kvdpb.PlacementCommand) {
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
	w.advanceMerges()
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
