package multiraft

import (
	"time"

	"github.com/kvd-io/kvd/multiraft/inside"
)

const (
	wakeFirst = time.Millisecond
	wakeMost  = 100 * time.Millisecond
)

// wakeUntilReady has the apply worker of a replica that was just started look at it, until it is
// open or has ended: one that is at work for another group may miss the start.
func (h *Host) wakeUntilReady(r *replica) {
	repeat(wakeFirst, wakeMost, func() (again bool) {
		if r.ready.Load() || h.replica(r.shard) != r || h.enter() != nil {
			return false
		}
		h.engine.Wake(r.shard)
		h.leave()
		return true
	})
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

// waitForMonitor returns once Dragonboat's monitor has forgotten all replicas that were stopped
// before the call, or the host closes.
func (h *Host) waitForMonitor() {
	tokens := inside.MonitorTokens(h.nh)
	if tokens == nil {
		return
	}
	select {
	case tokens <- struct{}{}:
	case <-h.ctx.Done():
	}
}
