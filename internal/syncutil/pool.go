package syncutil

import (
	"sync"
	"sync/atomic"
)

// WorkerPool runs tasks that may block, such as disk reads, on a bounded number of goroutines. It
// starts them in FIFO order. The callers must bound the number of queued tasks.
//
// Goroutines start one at a time: each one starts the next if work is left when it begins to run.
// So tasks that block overlap, and a burst of short tasks shares a few goroutines. A goroutine
// exits when it finds no work, so an idle pool has none.
type WorkerPool struct {
	limit int

	mu struct {
		sync.Mutex
		// running counts the goroutines, and starting is set until the newest has begun to run.
		// If a task is queued, then starting is set or running is at the limit.
		running  int
		starting bool
		tasks    []func()
	}
}

// NewWorkerPool returns a pool of at most limit goroutines.
func NewWorkerPool(limit int) *WorkerPool { return &WorkerPool{limit: limit} }

// Go queues a task. It does not block.
func (p *WorkerPool) Go(task func()) {
	p.mu.Lock()
	p.mu.tasks = append(p.mu.tasks, task)
	p.unlockAndGrow()
}

// unlockAndGrow releases p.mu, and starts a goroutine if a queued task needs one.
func (p *WorkerPool) unlockAndGrow() {
	grow := len(p.mu.tasks) > 0 && !p.mu.starting && p.mu.running < p.limit
	if grow {
		p.mu.running++
		p.mu.starting = true
	}
	p.mu.Unlock()
	if grow {
		go p.work()
	}
}

func (p *WorkerPool) work() {
	p.mu.Lock()
	p.mu.starting = false
	for len(p.mu.tasks) > 0 {
		task := p.mu.tasks[0]
		p.mu.tasks[0] = nil
		p.mu.tasks = p.mu.tasks[1:]
		p.unlockAndGrow()
		task()
		p.mu.Lock()
	}
	p.mu.running--
	p.mu.tasks = nil
	p.mu.Unlock()
}

// ParallelEach calls fn for all items, and returns when all calls have returned. The caller's
// goroutine makes calls itself, and uses start to get help. It never waits for a helper that has
// not begun, so start may be the Go method of a busy WorkerPool, even of the one that runs the
// caller.
func ParallelEach[T any](items []T, start func(func()), fn func(T)) {
	if len(items) <= 1 {
		for _, item := range items {
			fn(item)
		}
		return
	}
	var taken atomic.Int64
	var unfinished sync.WaitGroup
	unfinished.Add(len(items))
	var work func()
	work = func() {
		n := int(taken.Add(1))
		if n < len(items) {
			start(work)
		}
		for ; n <= len(items); n = int(taken.Add(1)) {
			fn(items[n-1])
			unfinished.Done()
		}
	}
	work()
	unfinished.Wait()
}
