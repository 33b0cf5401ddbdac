package multiraft

import (
	"slices"
	"time"
)

const (
	wakeFirst = time.Millisecond
	wakeMost  = 100 * time.Millisecond
)

// wakeUntilReady has the apply workers of replicas that were just started look at them, until they
// are open or have ended: one that is at work for another group may miss a start.
func (h *Host) wakeUntilReady(started ...*replica) {
	repeat(wakeFirst, wakeMost, func() (again bool) {
		started = slices.DeleteFunc(started, func(r *replica) bool { return r.ready.Load() || r.ended.Load() })
		if len(started) == 0 || h.enter() != nil {
			return false
		}
		h.engine.WakeAll(shardsOf(started))
		h.leave()
		return true
	})
}

func shardsOf(all []*replica) []uint64 {
	shards := make([]uint64, len(all))
	for i, r := range all {
		shards[i] = r.shard
	}
	return shards
}

// repeat calls step after a pause, and again after longer ones, up to most, as long as step asks
// for that.
func repeat(pause, most time.Duration, step func() (again bool)) {
	time.AfterFunc(pause, func() {
		if step() {
			repeat(min(2*pause, most), most, step)
		}
	})
}
