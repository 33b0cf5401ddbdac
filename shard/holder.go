package shard

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/shard/latch"
)

// holder is an admitted request that takes latches and gets exactly one response. It is the common
// part of a client's write, a transaction's part and a standby's write.
type holder struct {
	// first is the tenure that admitted the request. It never changes, so any goroutine may use it
	// for what is the same in all tenures of a replica.
	first *tenure
	// t is the current tenure. It changes when the next tenure takes over the request.
	t     *tenure
	req   *Request
	guard latch.Guard
	wait  latchWait
	// spans are the keys that the request touches, and latches its latches on them.
	spans   []keyspace.Span
	latches []latch.Latch
	// covered caches coverage.
	covered atomic.Pointer[latch.Coverage]
	// bulkBytes is the size of the bulk deletes that a coordinator has planned under the latches.
	bulkBytes atomic.Int64
	// leases are the leases that keys may be attached to (see attachments). refused means that one
	// of them does not exist.
	leases  []int64
	refused bool
	// out is the evaluated write that is passed to the pipeline.
	out pipeline.Write

	// unwatch unregisters the function that Unsettled has registered.
	unwatch atomic.Pointer[func() bool]
	// trace is nil unless the request is traced.
	trace *writeTrace
	// answered is set by the goroutine that calls Done.
	answered atomic.Bool
}

// sender is a holder's outer type while it is in the pipeline.
type sender interface {
	pipeline.Sender
	moveTo(*tenure) error
	answer(error)
}

// coverage returns the latched keys in a form that is fast to search.
func (w *holder) coverage() *latch.Coverage {
	if c := w.covered.Load(); c != nil {
		return c
	}
	c := latch.CoverageOf(w.latches)
	w.covered.Store(&c)
	return &c
}

// send passes the evaluated write to the pipeline, which reports the outcome to s.
func (w *holder) send(s sender) {
	if invariants.Enabled {
		w.checkLatched()
		w.checkEffects()
	}
	w.out.Sender, w.out.Ctx, w.out.Auth, w.out.Writer = s, w.req.Ctx, w.req.Auth, &w.req.Writer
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
	w.t.heads.applied(w.out.Txn.Revision, w.out.Txn.Effects)
	w.t.latches.Release(&w.guard)
}

// moveTo acquires the latches of a write in flight in the next tenure.
func (w *holder) moveTo(t *tenure) error {
	w.t, w.guard = t, latch.Guard{}
	if t.latches.Acquire(&w.guard, w.latches, make(waitChan, 1)) != latch.Granted {
		return fmt.Errorf("latches of revision %d are not free", w.out.Txn.Revision)
	}
	return nil
}

// letGo releases the latches of a request that has nothing to write.
func (w *holder) letGo() {
	w.t.latches.Release(&w.guard)
	w.t.pipeline.Discharge(w.out.Size)
}

// firstAnswer reports whether the caller won the right to send the response.
func (w *holder) firstAnswer() bool {
	if !w.answered.CompareAndSwap(false, true) {
		return false
	}
	if unwatch := w.unwatch.Load(); unwatch != nil {
		(*unwatch)()
	}
	w.trace.end(w)
	return true
}

// Abandon ends a write that holds its latches and will never apply.
func (w *holder) Abandon(err error) {
	w.t.latches.Release(&w.guard)
	w.end(err)
}

// end ends a write that holds no latches.
func (w *holder) end(err error) {
	w.t.pipeline.Discharge(w.out.Size)
	w.answer(err)
}

func (w *holder) answer(err error) {
	if w.firstAnswer() {
		w.req.Done(nil, err)
	}
}

// Unsettled makes a write in flight fail as ambiguous when its client cancels or times out. The
// write itself continues.
func (w *holder) Unsettled() {
	if w.req.Ctx.Done() == nil {
		return
	}
	unwatch := context.AfterFunc(w.req.Ctx, func() {
		w.answer(w.first.Ambiguous(w.req.Ctx.Err()))
	})
	w.unwatch.Store(&unwatch)
	if w.answered.Load() {
		unwatch()
	}
}
