package timeutil

import (
	"context"
	"time"
)

// Every returns a sequence for a range loop. The body runs immediately, and then once per interval
// until ctx ends.
func Every(ctx context.Context, interval time.Duration) func(yield func() bool) {
	return func(yield func() bool) {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		for yield() {
			select {
			case <-ticker.C:
			case <-ctx.Done():
				return
			}
		}
	}
}

// EveryAfter is like Every, but the body first runs when one interval has passed.
func EveryAfter(ctx context.Context, interval time.Duration) func(yield func() bool) {
	return func(yield func() bool) {
		first := true
		for range Every(ctx, interval) {
			if !first && !yield() {
				return
			}
			first = false
		}
	}
}
