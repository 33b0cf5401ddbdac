package quiesce

import (
	"sync/atomic"
	"time"
)

const (
	// MaxWorkers is the largest number of step workers. It is Dragonboat's default.
	MaxWorkers = 16
	// lateDivisor defines when a step worker is late: after 1/lateDivisor of a tick.
	lateDivisor = 4
	// minActive is how many replicas must be active for their ticks to matter.
	minActive = 100
)

// Overload detects that the step workers fall behind while many replicas are active.
//
// A host can run far more idle groups than active ones. If thousands are active while CPU is short,
// their ticks delay messages, late messages cause elections, and elections keep the groups active.
// That cycle outlasts its cause, so an overloaded host throttles its active replicas.
//
// Workers are numbered from 0. Times are positive durations since any fixed instant.
type Overload struct {
	// ticked is when each worker got its first tick since its last round, or 0.
	ticked [MaxWorkers]atomic.Int64
	// late is set if a round was late since the last Update.
	late atomic.Bool
	// until is the tick at which the overload ends. Only the clock's goroutine uses it.
	until      uint64
	overloaded atomic.Bool
}

// Ticked records that the clock has given ticks to a set of workers, with one bit for each.
func (o *Overload) Ticked(workers uint64, now time.Duration) {
	for worker := range o.ticked {
		if workers>>worker&1 != 0 {
			o.ticked[worker].CompareAndSwap(0, int64(now))
		}
	}
}

// Pending reports whether a worker has got ticks since its last round.
func (o *Overload) Pending(worker uint64) bool { return o.ticked[worker].Load() != 0 }

// Stepped records that a worker has finished a round. The worker calls it.
func (o *Overload) Stepped(worker uint64, now, tick time.Duration) {
	if at := time.Duration(o.ticked[worker].Swap(0)); at != 0 && now-at > tick/lateDivisor {
		o.late.Store(true)
	}
}

// Update is called by the clock at each tick, with the number of replicas that were not quiescent
// at the previous tick. The overload lasts as long as a group needs to become idle.
func (o *Overload) Update(now, election uint64, active int) {
	if o.late.Swap(false) && active >= minActive {
		o.until = now + quietElections*election
	}
	o.overloaded.Store(now < o.until)
}

// Overloaded reports the result of the last Update.
func (o *Overload) Overloaded() bool { return o.overloaded.Load() }
