package shard

import (
	"context"
	"sync"
	"sync/atomic"
)

// appliedIndex is a replica's applied raft index, with the goroutines that wait for a higher one.
type appliedIndex struct {
	atomic.Uint64
	// waiters is the length of mu.waiting. While it is zero, the apply goroutine does not need to
	// take the lock.
	waiters atomic.Int32
	mu      struct {
		sync.Mutex
		closed  bool
		waiting []appliedWaiter
	}
}

type appliedWaiter struct {
	index uint64
	done  chan struct{}
}

// wait waits until the replica has applied a raft index.
func (a *appliedIndex) wait(ctx context.Context, index uint64) error {
	if a.Load() >= index {
		return nil
	}
	done := make(chan struct{})
	a.mu.Lock()
	if a.mu.closed {
		a.mu.Unlock()
		return ErrClosed
	}
	a.mu.waiting = append(a.mu.waiting, appliedWaiter{index: index, done: done})
	a.waiters.Store(int32(len(a.mu.waiting)))
	a.mu.Unlock()
	// The index may have been applied before the apply goroutine saw this waiter.
	if a.Load() >= index {
		a.wake()
	}
	select {
	case <-done:
	case <-ctx.Done():
		a.forget(done)
		return ctx.Err()
	}
	if a.Load() < index {
		return ErrClosed
	}
	return nil
}

// wake releases the waiters whose index has been applied.
func (a *appliedIndex) wake() {
	a.mu.Lock()
	defer a.mu.Unlock()
	applied := a.Load()
	rest := a.mu.waiting[:0]
	for _, w := range a.mu.waiting {
		if w.index <= applied || a.mu.closed {
			close(w.done)
		} else {
			rest = append(rest, w)
		}
	}
	clear(a.mu.waiting[len(rest):])
	a.mu.waiting = rest
	a.waiters.Store(int32(len(rest)))
}

func (a *appliedIndex) forget(done chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, w := range a.mu.waiting {
		if w.done == done {
			a.mu.waiting = append(a.mu.waiting[:i], a.mu.waiting[i+1:]...)
			a.waiters.Store(int32(len(a.mu.waiting)))
			return
		}
	}
}

// close fails all waiters, because the replica has stopped applying.
func (a *appliedIndex) close() {
	a.mu.Lock()
	a.mu.closed = true
	a.mu.Unlock()
	a.wake()
}
