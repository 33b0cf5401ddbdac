package manager

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/shard"
)

// runner runs the manager's goroutines, at most one step per shard at a time, and wakes them when
// something changes. Its lock comes after all other locks of this package.
type runner struct {
	// ctx ends when the manager closes.
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	// reconcile wakes the manager's main goroutine.
	reconcile chan struct{}

	mu struct {
		sync.Mutex
		closed bool
		// busy holds the shards that have a step or a split running.
		busy map[uint64]bool
		// changed is closed and replaced by wake.
		changed chan struct{}
		// again is a timer that calls wake, or nil if none is needed.
		again *time.Timer
	}
}

func newRunner() *runner {
	r := &runner{reconcile: make(chan struct{}, 1)}
	r.mu.busy, r.mu.changed = map[uint64]bool{}, make(chan struct{})
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// wake wakes the main goroutine and all callers of next.
func (r *runner) wake() {
	r.mu.Lock()
	close(r.mu.changed)
	r.mu.changed = make(chan struct{})
	r.mu.Unlock()
	r.wakeMain()
}

// wakeMain wakes only the main goroutine. It takes no lock.
func (r *runner) wakeMain() { syncutil.Wake(r.reconcile) }

// next returns a channel that is closed at the next call of wake, and at the latest after
// pollInterval. Call it before reading the state that you wait for.
func (r *runner) next() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lookAgainLocked()
	return r.mu.changed
}

// wokenSince reports whether wake was called since next returned the given channel.
func (r *runner) wokenSince(changed <-chan struct{}) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return changed != r.mu.changed
}

// schedulePoll ensures a wakeup within pollInterval.
func (r *runner) schedulePoll() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lookAgainLocked()
}

func (r *runner) lookAgainLocked() {
	if r.mu.again != nil {
		return
	}
	r.mu.again = time.AfterFunc(pollInterval, func() {
		r.mu.Lock()
		r.mu.again = nil
		r.mu.Unlock()
		r.wake()
	})
}

// spawn starts a goroutine that stop waits for. It returns false if the runner is closed.
func (r *runner) spawn(run func()) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.mu.closed {
		r.wg.Go(run)
	}
	return !r.mu.closed
}

// background runs a step unless the shard is busy or the runner is closed, and then calls wake.
func (r *runner) background(id uint64, run func(ctx context.Context)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.closed || r.mu.busy[id] {
		return
	}
	r.mu.busy[id] = true
	r.wg.Go(func() {
		ctx, cancel := context.WithTimeout(r.ctx, stepTimeout)
		run(ctx)
		cancel()
		r.free(id)
	})
}

// claim marks an idle shard as busy if ready, which runs under the lock, returns true. After a
// successful claim, the caller must call free.
func (r *runner) claim(id uint64, ready func() bool) (bool, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.closed {
		return false, shard.ErrClosed
	}
	if r.mu.busy[id] || !ready() {
		return false, nil
	}
	r.mu.busy[id] = true
	return true, nil
}

// free marks a shard as no longer busy, and calls wake.
func (r *runner) free(id uint64) {
	r.mu.Lock()
	delete(r.mu.busy, id)
	r.mu.Unlock()
	r.wake()
}

// busyShards returns the shards that have a step or a split running.
func (r *runner) busyShards() map[uint64]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.mu.busy)
}

// close rejects new work, and lets running work continue.
func (r *runner) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.closed = true
}

// stop rejects new work, cancels running work and waits for it.
func (r *runner) stop() {
	r.close()
	r.cancel()
	r.wg.Wait()
}
