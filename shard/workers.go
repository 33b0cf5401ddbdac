package shard

import (
	"runtime"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/shard/pipeline"
)

// Workers runs slow tasks (large ranges, evaluation that reads the disk) on a bounded number of
// goroutines, so that the caller, such as the reader of a peer stream, never blocks. Idle
// goroutines exit. The replicas' admission limits (Limits) bound the number of queued tasks.
// Replicas that share Workers also share a sequencer and propose their writes together.
type Workers struct {
	// lookups runs the requests that read only single keys, so that they do not queue behind scans.
	tasks, lookups *syncutil.WorkerPool
	committer      pipeline.GroupCommitter
}

// workersPerCore is the default number of worker goroutines per core. It is more than 1 because
// tasks may wait for the disk.
const workersPerCore = 8

// NewWorkers returns workers that run at most limit tasks at a time, and as many lookups of single
// keys. Zero selects a default based on the number of cores.
func NewWorkers(limit int) *Workers {
	if limit <= 0 {
		limit = workersPerCore * runtime.GOMAXPROCS(0)
	}
	return &Workers{tasks: syncutil.NewWorkerPool(limit), lookups: syncutil.NewWorkerPool(limit)}
}

// Go queues the task to run on a worker goroutine.
func (w *Workers) Go(task func()) { w.tasks.Go(task) }
