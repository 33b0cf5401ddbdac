package placement

import (
	"time"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
)

// retryTimer is a reusable timer with exponential backoff, for retry loops that use select.
type retryTimer struct {
	timer *time.Timer
	delay timeutil.Backoff
}

func newRetryTimer(first, limit time.Duration) *retryTimer {
	return &retryTimer{delay: timeutil.NewBackoff(first, limit)}
}

// after returns a channel that receives after the next backoff delay.
func (b *retryTimer) after() <-chan time.Time { return b.in(b.delay.Next()) }

// in returns a channel that receives after d. If d is zero, the channel is nil and never receives.
func (b *retryTimer) in(d time.Duration) <-chan time.Time {
	if d <= 0 {
		return nil
	}
	if b.timer == nil {
		b.timer = time.NewTimer(d)
	} else {
		b.timer.Reset(d)
	}
	return b.timer.C
}

// reset restarts the backoff at its initial delay.
func (b *retryTimer) reset() { b.delay.Reset() }

func (b *retryTimer) stop() {
	if b.timer != nil {
		b.timer.Stop()
	}
}

// wake is a channel that coalesces any number of wakeups into one.
type wake chan struct{}

func newWake() wake { return make(wake, 1) }

func (w wake) signal() { syncutil.Wake(w) }
