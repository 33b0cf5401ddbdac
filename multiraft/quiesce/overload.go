package quiesce

import (
	"sync/atomic"
	"time"
)

const (
	// MaxWorkers is the largest number of step workers. It is Dragonboat's default.
	MaxWorkers = 16
	// lateDivisor defines when a step worker counts as late: when it needs more than the tick
	// interval divided by this number to process a tick.
	lateDivisor = 4
	// minActive is the minimum number of active replicas for a host to count as overloaded. The
	// ticks of fewer replicas cost too little to matter.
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
	// ticked holds, for each step worker, the time of the oldest tick that it has not processed
	// yet, or 0 if there is none.
	ticked [MaxWorkers]atomic.Int64
	// late is set if a step worker has processed a tick late since the last Update.
	late atomic.Bool
	// until is the number of the tick at which the overload ends. Only the goroutine that delivers
	// the ticks uses it.
	until      uint64
	overloaded atomic.Bool
}

// Ticked records that Raft ticks were delivered to some step workers. workers has one bit set for
// each of them.
func (o *Overload) Ticked(workers uint64, now time.Duration) {
	for worker := range o.ticked {
		if workers>>worker&1 != 0 {
			o.ticked[worker].CompareAndSwap(0, int64(now))
		}
	}
}

// Pending reports whether a step worker has ticks that it has not processed yet.
func (o *Overload) Pending(worker uint64) bool { return o.ticked[worker].Load() != 0 }

// Stepped records that a step worker has processed its pending ticks, and notes if it was late. The
// worker itself calls it.
func (o *Overload) Stepped(worker uint64, now, tick time.Duration) {
	if at := time.Duration(o.ticked[worker].Swap(0)); at != 0 && now-at > tick/lateDivisor {
		o.late.Store(true)
	}
}

// Update decides whether the host is overloaded, and must be called at each tick. The argument
// active is the number of replicas that were not quiescent at the previous tick. Once detected, an
// overload lasts for quietElections election timeouts, which is the time that a group needs to
// become idle.
func (o *Overload) Update(now, election uint64, active int) {
	if o.late.Swap(false) && active >= minActive {
		o.until = now + quietElections*election
	}
	o.overloaded.Store(now < o.until)
}

// Overloaded reports the result of the last Update.
func (o *Overload) Overloaded() bool { return o.overloaded.Load() }
