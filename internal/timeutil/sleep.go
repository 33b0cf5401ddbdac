package timeutil

import (
	"context"
	"time"
)

// Sleep sleeps for d and returns true. If ctx ends first, it returns false immediately.
func Sleep(ctx context.Context, d time.Duration) bool {
	if d <= 0 {
		return ctx.Err() == nil
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}

// Wait is like Sleep, but returns the error of ctx if that ends first.
func Wait(ctx context.Context, d time.Duration) error {
	if Sleep(ctx, d) {
		return nil
	}
	return ctx.Err()
}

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
