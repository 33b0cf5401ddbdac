package storage

import (
	"context"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
)

// After a failed attempt, the eraser waits firstEraseRetry, and twice as long each further time.
// The retries span about an hour.
const (
	firstEraseRetry = time.Second
	maxEraseRetries = 12
)

// eraser repeats an attempt to erase discarded history in the background until it succeeds.
type eraser struct {
	*job
	attempt func(context.Context) error
	log     *zap.Logger
	// failures counts the failed attempts since the last defragmentation.
	failures atomic.Int64
	// retry belongs to the job's goroutine, and may be nil.
	retry *time.Timer
}

func newEraser(attempt func(context.Context) error, log *zap.Logger) *eraser {
	e := &eraser{attempt: attempt, log: log}
	e.job = newJob(e.try)
	return e
}

// start starts an attempt and waits for it, for at most half of the client's remaining time.
// Routine defragmentation jobs must not fail because the store is large or another member is down,
// so only the log reports the outcome.
func (e *eraser) start(ctx context.Context) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	e.failures.Store(0)
	done, _ := e.request()
	e.await(ctx, done)
}

func (e *eraser) try(ctx context.Context) {
	e.cancelRetry()
	err := e.attempt(ctx)
	if err == nil {
		return
	}
	failures := e.failures.Add(1)
	if failures > maxEraseRetries || ctx.Err() != nil {
		e.log.Warn("could not erase discarded history; to erase a secret, fix the cause and run defrag again", zap.Error(err))
		return
	}
	delay := firstEraseRetry << (failures - 1)
	e.log.Info("could not erase discarded history yet; will retry", zap.Duration("delay", delay), zap.Error(err))
	e.retry = time.AfterFunc(delay, func() { e.request() })
}

func (e *eraser) cancelRetry() {
	if e.retry != nil {
		e.retry.Stop()
	}
}

func (e *eraser) close() {
	e.job.close()
	e.cancelRetry()
}
