package timeutil

import (
	"sync/atomic"
	"time"
)

// Progress detects that one kind of work, which may run concurrently, has stalled: some work has
// started, and none has finished for a long time. Being idle does not count as a stall, however
// long it lasts. The zero value is idle.
//
// Progress must never block, or cost more than a few atomic operations per unit of work.
type Progress struct {
	running atomic.Int64
	// moved is the time of the last progress: when a piece of work last finished, or when work
	// began after an idle period. It is a timestamp of MonoNow.
	moved atomic.Int64
}

// Begin records the start of a piece of work. The caller must call End.
func (w *Progress) Begin() {
	// In the other order, Stalled could count the preceding idle period as a stall.
	if w.running.Load() == 0 {
		w.moved.Store(MonoNow())
	}
	w.running.Add(1)
}

// End records the end of a piece of work.
func (w *Progress) End() {
	w.moved.Store(MonoNow())
	w.running.Add(-1)
}

// Stalled returns how long pending work has been stalled, or 0 if no work is pending.
func (w *Progress) Stalled() time.Duration {
	if w.running.Load() <= 0 {
		return 0
	}
	return MonoSince(w.moved.Load())
}
