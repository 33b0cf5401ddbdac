package multiraft

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	minWakeInterval = time.Millisecond
	maxWakeInterval = 100 * time.Millisecond
)

// wakeUntilReady repeatedly wakes the Dragonboat apply workers of newly started replicas, until
// each replica is ready or has stopped. This is needed because a worker that is busy with another
// group can miss the notification that a replica has started.
func (h *Host) wakeUntilReady(started ...*replica) {
	retry(timeutil.NewBackoff(minWakeInterval, maxWakeInterval), func() (again bool) {
		started = slices.DeleteFunc(started, func(r *replica) bool { return r.ready.Load() || r.stopped.Load() })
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

// retry calls step after a pause, and again with exponential backoff while step returns true.
func retry(delay timeutil.Backoff, step func() (again bool)) {
	time.AfterFunc(delay.Next(), func() {
		if step() {
			retry(delay, step)
		}
	})
}
