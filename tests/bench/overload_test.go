package main

import (
	"context"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestOpenLoopKeepsItsRateAndCountsFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Every second operation hangs after the first 100.
		g := &generator{deadline: 2 * time.Second, do: func(ctx context.Context, n int) error {
			if n > 100 && n%2 == 0 {
				<-ctx.Done()
			}
			return ctx.Err()
		}}
		s := &overloadSample{peak: 500}
		g.openLoop(t.Context(), []loadPhase{
			{rate: 100, duration: time.Second, into: &s.normal},
			{rate: 500, duration: time.Second, into: &s.overload},
			{rate: 100, duration: time.Second, into: &s.afterOverload},
		})
		if math.Round(s.overload.goodput) != 250 || s.overload.failed != 250 {
			t.Errorf("%v succeeded and %d failed, want 250 each", s.overload.goodput, s.overload.failed)
		}
		if got, want := s.missed(), []string{"throughput", "overload recovery"}; !slices.Equal(got, want) {
			t.Errorf("missed %q, want %q", got, want)
		}
	})
}

func TestSlowBaselineOrLateGeneratorDoesNotMeetOverloadGoals(t *testing.T) {
	s := &overloadSample{normalP90: 400 * time.Millisecond}
	s.normal.latency.add(50 * time.Millisecond)
	s.afterStall.latency.add(700 * time.Millisecond)
	s.overload.lag.add(time.Second)
	if got, want := s.missed(), []string{"offered load", "stall recovery"}; !slices.Equal(got, want) {
		t.Errorf("missed %q, want %q", got, want)
	}
}
