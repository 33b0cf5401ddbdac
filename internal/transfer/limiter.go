package transfer

import (
	"context"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/kvd-io/kvd/internal/timeutil"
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
	limit func() int64
	// mu keeps the bucket's size from changing between its adjustment and a reservation.
	mu     sync.Mutex
	bucket rate.Limiter
}

// NewLimiter returns a limiter that follows limit, in bytes per second. 0 means no limit.
func NewLimiter(limit func() int64) *Limiter { return &Limiter{limit: limit} }

// Wait blocks for as long as the given number of bytes take at the limit.
func (l *Limiter) Wait(ctx context.Context, bytes int64) error {
	for limit := l.limit(); limit > 0 && bytes > 0; limit = l.limit() {
		limit = max(limit, minRate)
		step := limit / int64(time.Second/limiterStep)
		l.mu.Lock()
		l.bucket.SetLimit(rate.Limit(limit))
		l.bucket.SetBurst(int(step))
		reserved := l.bucket.ReserveN(time.Now(), int(min(bytes, step)))
		l.mu.Unlock()
		if err := timeutil.Wait(ctx, reserved.Delay()); err != nil {
			return err
		}
		bytes -= step
	}
	return nil
}
