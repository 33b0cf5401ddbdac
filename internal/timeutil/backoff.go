package timeutil

import (
	"context"
	"time"
)

// BackoffDelay returns the retry delay after the given attempt, counted from 0. The delay starts at
// first, doubles with each attempt, and never exceeds limit. Use it if the caller already counts
// attempts.
func BackoffDelay(first, limit time.Duration, attempt int) time.Duration {
	attempt = max(attempt, 0)
	if first > limit>>attempt {
		return limit // this also covers a shift that would overflow
	}
	return first << attempt
}

// Backoff holds the delay of one retry loop. It is not safe for concurrent use.
type Backoff struct {
	first, limit time.Duration
	attempt      int
}

// NewBackoff returns a Backoff whose delays start at first and double up to limit.
func NewBackoff(first, limit time.Duration) Backoff {
	return Backoff{first: first, limit: limit}
}

// Next returns the current delay and doubles the following one.
func (b *Backoff) Next() time.Duration {
	delay := BackoffDelay(b.first, b.limit, b.attempt)
	if delay < b.limit {
		b.attempt++
	}
	return delay
}

// Wait sleeps for the delay that Next returns. It returns false as soon as ctx ends.
func (b *Backoff) Wait(ctx context.Context) bool { return Sleep(ctx, b.Next()) }

// Reset returns to the first delay. Call it after a success.
func (b *Backoff) Reset() { b.attempt = 0 }
