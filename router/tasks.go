package router

import (
	"context"
	"sync"
)

// tasks tracks the router's background goroutines.
type tasks struct {
	// ctx is canceled when the router closes.
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	// mu prevents a task from starting concurrently with stop.
	mu sync.Mutex
}

func newTasks() *tasks {
	t := &tasks{}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	return t
}

// run starts f, unless the router is closed.
func (t *tasks) run(f func(ctx context.Context)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() == nil {
		t.wg.Go(func() { f(t.ctx) })
	}
}

// stop cancels all tasks and prevents new ones from starting.
func (t *tasks) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cancel()
}
