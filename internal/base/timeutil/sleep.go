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
