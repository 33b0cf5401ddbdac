package storage

import (
	"context"
	"sync"
	"time"
)

// job runs a function in the background on request, one run at a time. All requests that arrive
// during a run share the next run. An idle job has no goroutine.
type job struct {
	work    func(context.Context)
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu sync.Mutex
	// began is when the current run started, or zero if there is none.
	began time.Time
	// next is closed when the next run has finished. It is nil if no further run was requested.
	next chan struct{}
}

func newJob(work func(context.Context)) *job {
	j := &job{work: work}
	j.ctx, j.cancel = context.WithCancel(context.Background())
	return j
}

// request schedules a run of the job's function that starts after this call. done is closed when
// that run has finished. began is the start time of the run that is in progress now, which may be
// an earlier run.
func (j *job) request() (done <-chan struct{}, began time.Time) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.next == nil {
		j.next = make(chan struct{})
	}
	if j.began.IsZero() && j.ctx.Err() == nil {
		j.began = time.Now()
		j.running.Go(j.run)
	}
	return j.next, j.began
}

// await waits until a requested run is done, ctx ends or the job is closed.
func (j *job) await(ctx context.Context, done <-chan struct{}) {
	select {
	case <-done:
	case <-ctx.Done():
	case <-j.ctx.Done():
	}
}

func (j *job) run() {
	j.mu.Lock()
	defer j.mu.Unlock()
	for j.next != nil && j.ctx.Err() == nil {
		done := j.next
		j.next, j.began = nil, time.Now()
		j.mu.Unlock()
		j.work(j.ctx)
		j.mu.Lock()
		close(done)
	}
	j.began = time.Time{}
}

// close cancels the current run and waits for it.
func (j *job) close() {
	j.mu.Lock()
	j.cancel()
	j.mu.Unlock()
	j.running.Wait()
}
