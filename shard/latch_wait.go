package shard

import (
	"context"
	"sync"

	"github.com/kvd-io/kvd/shard/latch"
)

// latchWait is the state of a request ([holder]) that waits for its latches. The client may cancel
// the wait.
//
// A holder is used by one goroutine at a time. Once it is queued for a latch, the goroutine that
// releases the latch continues with it, and may finish the request or move it to the next ownership
// period. The mutex orders that handover. The goroutine that queues the holder keeps the mutex
// until it has stopped using the holder. The goroutine that ends the wait takes the mutex first.
type latchWait struct {
	sync.Mutex
	// stop unregisters the context callback that cancels the wait. It is nil unless the request is
	// queued and its context can be canceled.
	stop func() bool
}

// latchWaiter resumes a request that was queued for its latches. Exactly one of its methods is
// called for each wait.
type latchWaiter interface {
	// Latched must call [holder.endLatchWait] before it uses the request's state.
	latch.Waiter
	// latchWaitCanceled ends a request whose context ended during the wait. The request holds no
	// latches.
	latchWaitCanceled(error)
}

// acquireLatches requests the latches in w.latches. If it returns latch.Queued, another goroutine
// will resume the request, and the caller must not use w again.
func (w *holder) acquireLatches(waiter latchWaiter) latch.Status {
	t, ctx := w.t, w.req.Ctx
	w.wait.Lock()
	status := t.latches.Acquire(&w.guard, w.latches, waiter)
	if status == latch.Queued && ctx.Done() != nil {
		w.wait.stop = context.AfterFunc(ctx, func() {
			w.wait.Lock()
			canceled := w.wait.stop != nil && t.latches.Cancel(&w.guard)
			w.wait.Unlock()
			if canceled {
				waiter.latchWaitCanceled(ctx.Err())
			}
		})
	}
	w.wait.Unlock()
	return status
}

// endLatchWait lets the calling goroutine take over a request that was queued for its latches. It
// waits until the goroutine that queued the request is done with it, and unregisters the
// cancellation callback.
func (w *holder) endLatchWait() {
	w.wait.Lock()
	defer w.wait.Unlock()
	if w.wait.stop != nil {
		w.wait.stop()
		w.wait.stop = nil
	}
}
