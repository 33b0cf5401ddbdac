package transfer

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

const (
	// minRate is the lowest effective rate limit, in bytes per second. A slower copy could not be
	// told from a stalled one.
	minRate = 64 << 10
	// limiterStep is how soon a new limit takes effect, and how much unused time is carried over.
	limiterStep = 100 * time.Millisecond
)

// Limiter limits the total rate of the copies in one direction.
type Limiter struct {
	rate func() int64
	// turn is a lock that guards paid, the time up to which the rate has been used.
	turn chan struct{}
	paid time.Time
}

// NewLimiter returns a limiter that follows rate, in bytes per second. 0 means no limit.
func NewLimiter(rate func() int64) *Limiter {
	return &Limiter{rate: rate, turn: make(chan struct{}, 1)}
}

// Wait blocks for as long as the given number of bytes take at the limit.
func (l *Limiter) Wait(ctx context.Context, bytes int64) error {
	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for rate := l.rate(); rate > 0 && bytes > 0; rate = l.rate() {
		rate = max(rate, minRate)
		n := min(bytes, rate/int64(time.Second/limiterStep))
		if oldest := time.Now().Add(-limiterStep); l.paid.Before(oldest) {
			l.paid = oldest
		}
		l.paid, bytes = l.paid.Add(time.Duration(n)*time.Second/time.Duration(rate)), bytes-n
		if err := timeutil.Wait(ctx, time.Until(l.paid)); err != nil {
			return err
		}
	}
	return nil
}
