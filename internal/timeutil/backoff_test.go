package timeutil

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestDelayDoublesUpToTheLimit(t *testing.T) {
	for _, c := range []struct {
		first, limit time.Duration
		attempt      int
		want         time.Duration
	}{
		{3, 25, -1, 3},
		{3, 25, 0, 3},
		{3, 25, 3, 24},
		{3, 25, 4, 25},
		{30, 25, 0, 25},
		{time.Second, math.MaxInt64, 40, math.MaxInt64},
		{time.Second, time.Minute, math.MaxInt, time.Minute},
	} {
		if got := BackoffDelay(c.first, c.limit, c.attempt); got != c.want {
			t.Errorf("Delay(%v, %v, %d) = %v, want %v", c.first, c.limit, c.attempt, got, c.want)
		}
	}
}

func TestResetReturnsToTheFirstDelay(t *testing.T) {
	b := NewBackoff(1, 5)
	for range 2 {
		for i, want := range []time.Duration{1, 2, 4, 5, 5} {
			if got := b.Next(); got != want {
				t.Fatalf("delay %d is %v, want %v", i, got, want)
			}
		}
		b.Reset()
	}
}

func TestWaitReturnsFalseWhenContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
		defer cancel()
		b := NewBackoff(time.Second, time.Minute)
		waits := 0
		for b.Wait(ctx) {
			waits++
		}
		if waits != 2 {
			t.Errorf("%d waits completed within 4s, want 2 (1s and 2s)", waits)
		}
	})
}
