package placement

import (
	"time"

	"github.com/kvd-io/kvd/internal/notify"
)

// backoff is a timer whose delay doubles from first up to last.
type backoff struct {
	timer       *time.Timer
	next        time.Duration
	first, last time.Duration
}

func newBackoff(first, last time.Duration) *backoff {
	return &backoff{next: first, first: first, last: last}
}

// after returns a channel that gets a value after the next wait.
func (b *backoff) after() <-chan time.Time {
	d := b.next
	b.next = min(2*b.next, b.last)
	return b.in(d)
}

// in returns a channel that gets a value after d; never if d is zero.
func (b *backoff) in(d time.Duration) <-chan time.Time {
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

// reset returns to the first delay.
func (b *backoff) reset() { b.next = b.first }

func (b *backoff) stop() {
	if b.timer != nil {
		b.timer.Stop()
	}
}

// wake is a channel that coalesces any number of wakeups into one.
type wake chan struct{}

func newWake() wake { return make(wake, 1) }

func (w wake) signal() { notify.Wake(w) }
