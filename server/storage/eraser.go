package storage

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// After the first failed attempt, the eraser waits for firstEraseRetry. It doubles the wait after
// each further failure. The maxEraseRetries retries span about an hour.
const (
	firstEraseRetry = time.Second
	maxEraseRetries = 12
)

// If erasing fails while a client is waiting for Defragment, it is retried for at most
// obstacleTimeout before the client gets a response. The first retry comes after
// firstObstacleRetry.
const (
	obstacleTimeout    = 10 * time.Second
	firstObstacleRetry = 100 * time.Millisecond
)

// responseMargin is how long before the client's deadline the eraser stops waiting.
const responseMargin = 2 * time.Second

var (
	// errUnavailable marks a failure that is not worth retrying while the client waits.
	errUnavailable  = errors.New("unavailable")
	errStillErasing = errors.New("erasing takes longer than --command-timeout, and continues in the background")
)

// eraser repeats an attempt to erase discarded history in the background until it succeeds.
type eraser struct {
	*job
	attempt func(context.Context) error
	log     *zap.Logger
	// failures counts the failed attempts since the last defragmentation.
	failures atomic.Int64
	// outcome is the result of the last attempt.
	outcome atomic.Pointer[error]
	// retry is the timer for the next attempt, or nil. Only the job's goroutine uses it.
	retry *time.Timer
}

func newEraser(attempt func(context.Context) error, log *zap.Logger) *eraser {
	e := &eraser{attempt: attempt, log: log}
	e.job = newJob(e.try)
	return e
}

// start begins to erase discarded history, and returns nil once an attempt has succeeded. If an
// attempt fails for a temporary reason such as a shard split, start retries briefly and then
// returns the error.
//
// Shortly before the client's deadline, start stops waiting and returns errStillErasing, so that
// the client still gets a response. In all cases, erasing continues in the background.
func (e *eraser) start(ctx context.Context) error {
	retryFor := obstacleTimeout
	if deadline, ok := ctx.Deadline(); ok {
		half := time.Until(deadline) / 2
		retryFor = min(retryFor, half)
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadlineCause(ctx, deadline.Add(-min(half, responseMargin)), errStillErasing)
		defer cancel()
	}
	began, delays := time.Now(), timeutil.NewBackoff(firstObstacleRetry, obstacleTimeout)
	for {
		e.failures.Store(0)
		done, _ := e.request()
		e.await(ctx, done)
		if err := cmp.Or(context.Cause(ctx), e.ctx.Err()); err != nil {
			return err
		}
		err, delay := *e.outcome.Load(), delays.Next()
		if err == nil || errors.Is(err, errUnavailable) || time.Since(began)+delay > retryFor || !timeutil.Sleep(ctx, delay) {
			return err
		}
	}
}

func (e *eraser) try(ctx context.Context) {
	e.cancelRetry()
	err := e.attempt(ctx)
	e.outcome.Store(&err)
	if err == nil {
		return
	}
	failures := e.failures.Add(1)
	if failures > maxEraseRetries || ctx.Err() != nil {
		e.log.Warn("could not erase discarded history; to erase a secret, fix the cause and run defrag again", zap.Error(err))
		return
	}
	delay := timeutil.BackoffDelay(firstEraseRetry, time.Hour, int(failures)-1)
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
