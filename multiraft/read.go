package multiraft

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/lni/dragonboat/v4"
)

// ReadIndex returns nil once the local state machine has applied all entries that were committed
// when the call began. Success also proves that the leader confirmed its leadership after the call
// began. ErrNotReady (no leader), ErrBusy and ErrTimeout can be retried.
//
// Raft silently drops a read request when the leader changes, and never completes a request that
// was in progress when the last other voter was removed. ReadIndex therefore sends a new request
// after each change of leader or membership. That is safe, because a later request can only return
// a higher index.
func (h *Host) ReadIndex(ctx context.Context, shard uint64) error {
	ctx, cancel := withDeadline(ctx)
	defer cancel()
	r := h.replica(shard)
	if r == nil {
		return ErrNotFound
	}
	h.counters.reads.Add(1)
	for {
		again, err := h.readIndex(ctx, r)
		if !again {
			if err != nil {
				h.counters.readsFailed.Add(1)
			}
			return err
		}
		h.counters.readsRepeated.Add(1)
	}
}

func (h *Host) readIndex(ctx context.Context, r *replica) (again bool, err error) {
	changed := r.changed.wait()
	if err := h.enter(); err != nil {
		return false, err
	}
	// Limit each attempt to two election timeouts, because its messages can be lost.
	rs, err := submit(r, growReads, func() (*dragonboat.RequestState, error) {
		return h.nh.ReadIndex(r.shard, min(h.timeout(ctx), 2*h.cfg.Election))
	})
	h.leave()
	if err != nil {
		return false, translate(err)
	}
	select {
	case s := <-rs.AppliedC():
		// Dragonboat completes a ReadIndex request once the replica's applied index has reached the
		// read index (see pendingReadIndex.applied in Dragonboat's request.go).
		done := s.Completed()
		o := outcome(&s)
		rs.Release()
		if done && r.failed.Load() {
			return false, ErrFailed
		}
		if done {
			return false, nil
		}
		return errors.Is(o.Err, ErrTimeout) && ctx.Err() == nil, o.Err
	case <-changed:
		return true, nil
	case <-ctx.Done():
		return false, ctxError(ctx)
	}
}

// broadcast lets goroutines wait for a signal, which wakes all of them. Waiting is cheap: the first
// wait after a signal allocates a channel, and later waits need only an atomic load.
type broadcast struct{ c atomic.Pointer[chan struct{}] }

// wait returns a channel that the next signal closes.
func (b *broadcast) wait() <-chan struct{} {
	for {
		if c := b.c.Load(); c != nil {
			return *c
		}
		c := make(chan struct{})
		if b.c.CompareAndSwap(nil, &c) {
			return c
		}
	}
}

func (b *broadcast) signal() {
	if c := b.c.Swap(nil); c != nil {
		close(*c)
	}
}
