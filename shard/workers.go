package shard

import (
	"runtime"
	"sync"

	"github.com/kvd-io/kvd/shard/internal/pipeline"
)

// Workers runs slow tasks (large ranges, evaluation that reads the disk) on a bounded number of
// goroutines, so that the caller, such as the reader of a peer stream, never blocks. Idle
// goroutines exit. Replicas that share Workers also share a sequencer and propose their writes
// together.
type Workers struct {
	limit     int
	committer pipeline.GroupCommitter

	mu struct {
		sync.Mutex
		running int
		// tasks is a FIFO queue. The replicas' admission limits (Limits) bound its length.
		tasks []func()
	}
}

// workersPerCore is the default number of worker goroutines per core. It is more than 1 because
// tasks may wait for the disk.
const workersPerCore = 8

// NewWorkers returns a pool of at most limit goroutines. Zero selects a default based on the number
// of cores.
func NewWorkers(limit int) *Workers {
	if limit <= 0 {
		limit = workersPerCore * runtime.GOMAXPROCS(0)
	}
	return &Workers{limit: limit}
}

// Go queues the task to run on a worker goroutine.
func (w *Workers) Go(task func()) {
	w.mu.Lock()
	if w.mu.running >= w.limit {
		w.mu.tasks = append(w.mu.tasks, task)
		w.mu.Unlock()
		return
	}
	w.mu.running++
	w.mu.Unlock()
	go w.work(task)
}

func (w *Workers) work(task func()) {
	for task != nil {
		task()
		task = w.next()
	}
}

func (w *Workers) next() func() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.mu.tasks) == 0 {
		w.mu.running--
		w.mu.tasks = nil
		return nil
	}
	task := w.mu.tasks[0]
	w.mu.tasks[0] = nil
	w.mu.tasks = w.mu.tasks[1:]
	return task
}
