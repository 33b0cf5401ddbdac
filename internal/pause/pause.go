package pause

import (
	"context"
	"time"
)

// For sleeps for d and returns true. If ctx ends first, it returns false immediately.
func For(ctx context.Context, d time.Duration) bool {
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

// Wait is like For, but returns the error of ctx if that ends first.
func Wait(ctx context.Context, d time.Duration) error {
	if For(ctx, d) {
		return nil
	}
	return ctx.Err()
}
