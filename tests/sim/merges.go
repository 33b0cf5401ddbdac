package sim

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// mergeTime is how long a merge takes once both shards are on the same members.
const mergeTime = 3 * time.Second

// merge is a shard merge in progress.
type merge struct {
	*kvdpb.Merge
	ready time.Duration
}

// advanceMerges completes the merges that are due, if both shards have an owner.
func (w *World) advanceMerges() {
	w.merges = slices.DeleteFunc(w.merges, func(m merge) bool {
		left, right := w.shard(m.Left), w.shard(m.Right)
		if w.now < m.ready || left.owner == 0 || right.owner == 0 {
			return false
		}
		w.apply(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_MergeSurrendered{
			MergeSurrendered: &kvdpb.MergeSurrendered{Left: m.Left, Attempt: m.Attempt}}})
		w.apply(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_MergeDone{MergeDone: &kvdpb.MergeDone{Left: m.Left, Attempt: m.Attempt}}})
		left.high, right.low, right.owner = right.high, right.high, 0
		w.measureShard(left)
		w.measureShard(right)
		return true
	})
}
