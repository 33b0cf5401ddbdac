package shard

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/pipeline"
)

// holder is the state of a request that has passed admission control, takes latches and gets
// exactly one response. Client writes and a standby's writes use it.
type holder struct {
	// first is the ownership period ([tenure]) that admitted the request. The field never changes,
	// so any goroutine may use it to reach state that belongs to the replica, such as the
	// configuration.
	first *tenure
	// t is the ownership period that the request currently belongs to. It changes if the next epoch
	// takes over the request while it is in flight.
	t     *tenure
	req   *Request
	guard latch.Guard
	wait  latch.Wait
	// spans are the keys that the request touches, and latches its latches on them.
	spans   []keyspace.Span
	latches []latch.Latch
	// leases are the client leases that the request may attach keys to (see [attachments]). refused
	// means that one of these leases does not exist.
	leases  []int64
	refused bool
	// ranged means that the request counts in tenure.rangeWrites until it has its response.
	ranged bool
	// out is the evaluated write that is passed to the pipeline.
	out pipeline.Write

	// unwatch unregisters the context callback that [holder.Undecided] has registered.
	unwatch atomic.Pointer[func() bool]
	// trace is nil unless the request is traced.
	trace *writeTrace
	// responded ensures that the request gets only one response. The goroutine that sets it calls
	// Request.Done.
	responded atomic.Bool
}

// sender is a request in the write pipeline, such as a client write. The implementations are built
// on [holder].
type sender interface {
	pipeline.Sender
	moveTo(*tenure) error
	respond(error)
}

// acquireLatches requests w.latches; see [latch.Wait.Acquire].
func (w *holder) acquireLatches(waiter latch.TimedWaiter) latch.Status {
	return w.wait.Acquire(w.req.Ctx, w.t.latches, &w.guard, w.latches, waiter)
}

// send passes the evaluated write to the pipeline, which reports the outcome to s.
func (w *holder) send(s sender) {
	if invariants.Enabled {
		w.checkLatched()
		w.checkEffects()
	}
	w.out.Sender, w.out.Ctx, w.out.Auth, w.out.Writer = s, w.req.Ctx, w.req.Auth, &w.req.Writer
	w.out.ConfirmedIn = w.req.ConfirmedIn
	if !w.t.pipeline.Enqueue(&w.out) {
		s.Abandon(w.first.NotOwner())
	}
}

// Applied implements pipeline.Sender.
func (w *holder) Applied() {
	if invariants.Enabled {
		w.checkLatched()
		w.t.checkNothingPrepared()
	}
	w.t.heads.Applied(w.out.Txn.Revision, w.out.Txn.Effects)
	w.t.latches.Release(&w.guard)
}

// moveTo moves a write that is in flight to t, the next ownership period, and acquires the write's
// latches there.
func (w *holder) moveTo(t *tenure) error {
	w.t, w.guard = t, latch.Guard{}
	if t.latches.Acquire(&w.guard, w.latches, make(waitChan, 1)) != latch.Granted {
		return fmt.Errorf("latches of revision %d are not free", w.out.Txn.Revision)
	}
	return nil
}

// letGo releases the request's latches and stops counting it against the admission limits. It sends
// no response.
func (w *holder) letGo() {
	w.t.latches.Release(&w.guard)
	w.t.pipeline.Discharge(w.out.Size)
}

// firstResponse marks the request as answered. It returns true only for the first caller, which
// must then send the response.
func (w *holder) firstResponse() bool {
	if !w.responded.CompareAndSwap(false, true) {
		return false
	}
	if unwatch := w.unwatch.Load(); unwatch != nil {
		(*unwatch)()
	}
	if w.ranged {
		w.first.rangeWrites.Add(-1)
	}
	w.trace.end(w)
	return true
}

// Abandon releases the latches of a write that will never apply, and fails the write with err.
func (w *holder) Abandon(err error) {
	w.t.latches.Release(&w.guard)
	w.end(err)
}

// end fails a write that holds no latches with err, and stops counting it against the admission
// limits.
func (w *holder) end(err error) {
	w.t.pipeline.Discharge(w.out.Size)
	w.respond(err)
}

func (w *holder) respond(err error) {
	if w.firstResponse() {
		w.req.Done(nil, err)
	}
}

// Undecided implements pipeline.Sender, for a write whose outcome may stay unknown for a long time.
// From now on, the client gets an [AmbiguousError] as soon as its context ends. The write itself
// stays in flight.
func (w *holder) Undecided() {
	if w.req.Ctx.Done() == nil {
		return
	}
	unwatch := context.AfterFunc(w.req.Ctx, func() {
		w.respond(w.first.Ambiguous(w.req.Ctx.Err()))
	})
	w.unwatch.Store(&unwatch)
	if w.responded.Load() {
		unwatch()
	}
}
