package shard

import (
	"context"
	"sync"

	"github.com/kvd-io/kvd/shard/latch"
)

// latchWait is a holder's wait for its latches, which the client may cancel.
//
// A holder belongs to one goroutine at a time. Queueing it for a latch gives it away: the goroutine
// that releases the latch continues with the holder, and may finish the request or move it to
// another tenure. The mutex orders that handover. The queueing goroutine holds it until it has
// stopped using the holder, and the goroutine that ends the wait takes it first.
type latchWait struct {
	sync.Mutex
	// stop unregisters the function that cancels the wait. It is nil unless the holder is queued
	// and its context can be canceled.
	stop func() bool
}

// latchWaiter continues with a queued holder. Exactly one of its methods is called for each wait.
type latchWaiter interface {
	// Latched must call endLatchWait before it uses the holder.
	latch.Waiter
	// latchWaitCanceled ends a request whose client gave up. The holder has no latches.
	latchWaitCanceled(error)
}

// acquireLatches requests the holder's latches. If it returns latch.Queued, the caller must not use
// the holder again.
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
	if status == latch.Queued {
		t.pipeline.Hurry()
	}
	return status
}

// endLatchWait makes the calling goroutine the owner of a holder that was queued.
func (w *holder) endLatchWait() {
	w.wait.Lock()
	defer w.wait.Unlock()
	if w.wait.stop != nil {
		w.wait.stop()
		w.wait.stop = nil
	}
}
