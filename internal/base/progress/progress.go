package progress

import (
	"sync/atomic"
	"time"
)

// Work tracks the progress of one kind of work, which may run concurrently. The zero value is idle.
type Work struct {
	running atomic.Int64
	// moved is the time of the last progress: when a piece of work last finished, or when work
	// began after an idle period. It is measured from the start of the process.
	moved atomic.Int64
}

var began = time.Now()

// Begin records the start of a piece of work. The caller must call End.
func (w *Work) Begin() {
	// In the other order, Stands could count the preceding idle period as a stall.
	if w.running.Load() == 0 {
		w.moved.Store(int64(time.Since(began)))
	}
	w.running.Add(1)
}

// End records the end of a piece of work.
func (w *Work) End() {
	w.moved.Store(int64(time.Since(began)))
	w.running.Add(-1)
}

// Stands returns how long pending work has been stalled, or 0 if no work is pending.
func (w *Work) Stands() time.Duration {
	if w.running.Load() <= 0 {
		return 0
	}
	return time.Since(began) - time.Duration(w.moved.Load())
}
