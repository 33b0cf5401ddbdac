package latch

import (
	"context"
	"sync"
)

// Wait lets a request wait for its latches, without a goroutine, until its context ends.
//
// A request is used by one goroutine at a time. Once it is queued for a latch, the goroutine that
// releases the latch continues with it, and may finish the request or move it to the next epoch. A
// mutex orders that handover. The goroutine that queues the request keeps the mutex until it has
// stopped using the request. The goroutine that ends the wait takes the mutex first.
type Wait struct {
	mu sync.Mutex
	// stop unregisters the context callback that cancels the wait. It is nil unless the request is
	// queued and its context can be canceled.
	stop func() bool
}

// TimedWaiter resumes a request that was queued. Exactly one of its methods is called for each
// wait.
type TimedWaiter interface {
	// Latched must call [Wait.End] before it uses the request's state.
	Waiter
	// LatchWaitCanceled ends a request whose context ended during the wait. The request holds no
	// latches.
	LatchWaitCanceled(error)
}

// Acquire requests latches. If it returns Queued, another goroutine will resume the request, and
// the caller must not use the request again.
func (w *Wait) Acquire(ctx context.Context, m *Manager, g *Guard, latches []Latch, waiter TimedWaiter) Status {
	w.mu.Lock()
	defer w.mu.Unlock()
	status := m.Acquire(g, latches, waiter)
	if status == Queued && ctx.Done() != nil {
		w.stop = context.AfterFunc(ctx, func() {
			w.mu.Lock()
			canceled := w.stop != nil && m.Cancel(g)
			w.mu.Unlock()
			if canceled {
				waiter.LatchWaitCanceled(ctx.Err())
			}
		})
	}
	return status
}

// End lets the calling goroutine take over a request that was queued. It waits until the goroutine
// that queued the request is done with it, and unregisters the cancellation callback.
func (w *Wait) End() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stop != nil {
		w.stop()
		w.stop = nil
	}
}
