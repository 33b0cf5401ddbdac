package router

import (
	"context"
	"sync"
)

// tasks is what a router does in the background.
type tasks struct {
	// ctx ends with the router.
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	// mu keeps a task from beginning while ctx ends.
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

// stop tells all tasks to end. No further one begins.
func (t *tasks) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cancel()
}
