package bulk

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/pause"
)

// contended returns a rate at its minimum.
func contended() *Rate {
	r := NewRate(func() {})
	for range 10 {
		r.Bucket().Charge(1)
		r.Adjust(true, true)
	}
	return r
}

// work does the given number of requests of 8 MiB, and returns how long that took.
func work(t *testing.T, b *Bucket, requests int) time.Duration {
	began := time.Now()
	for range requests {
		done, err := b.Turn(t.Context())
		require.NoError(t, err)
		b.Charge(8 << 20)
		done()
	}
	return time.Since(began)
}

func TestOnlySustainedWorkWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := contended()
		noisy, quiet := r.Bucket(), r.Bucket()
		require.Zero(t, work(t, noisy, 9), "a burst")
		require.InDelta(t, 10, work(t, noisy, 10).Seconds(), 0.1)
		require.True(t, noisy.Paced())
		require.False(t, quiet.Paced())
		require.Zero(t, work(t, quiet, 1))

		r.Adjust(false, true)
		require.False(t, noisy.Paced())
		require.Zero(t, work(t, noisy, 100), "a tenant that is alone is not paced")
	})
}

func TestRateRecovers(t *testing.T) {
	r := contended()
	require.EqualValues(t, minRate, r.limit.Load())
	for range 400 {
		r.Adjust(true, true) // contention without bulk work has another cause
	}
	require.Zero(t, r.limit.Load())
}

func TestWaitingEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := contended().Bucket()
		b.Charge(1 << 40)
		require.Less(t, work(t, b, 1), turnTimeout, "one huge request does not make the next one fail")

		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		require.ErrorIs(t, b.Pay(ctx, 8<<20), context.DeadlineExceeded)
		pause.For(t.Context(), time.Second)
		require.Zero(t, work(t, b, 1), "work that was not done is not charged")

		done, err := b.Turn(t.Context())
		require.NoError(t, err)
		defer done()
		_, err = b.Turn(t.Context())
		require.ErrorIs(t, err, ErrBusy)
	})
}

func TestRateFollowsTheLatencyOfOtherTenants(t *testing.T) {
	const usual = 3 * time.Millisecond
	for name, c := range map[string]struct {
		// During bulk work, one request out of `every` has the latency `took`.
		every       int
		took        time.Duration
		write, cuts bool
	}{
		"the p99 doubles":                 {every: 100, took: 2 * usual, write: true, cuts: true},
		"all requests are a bit slower":   {every: 1, took: usual * 5 / 4, write: true},
		"a rare request is very slow":     {every: 500, took: time.Minute, write: true},
		"reads have no usual latency yet": {every: 1, took: 2 * usual},
	} {
		t.Run(name, func(t *testing.T) {
			r := NewRate(func() {})
			noisy, quiet := r.Bucket(), r.Bucket()
			for range 3 * maxSamples {
				quiet.Observe(true, usual)
			}
			var cut bool
			for n := 1; n <= 1000; n++ {
				noisy.Charge(1)
				if n%c.every == 0 {
					quiet.Observe(c.write, c.took)
				} else {
					quiet.Observe(c.write, usual)
				}
				r.Adjust(true, false)
				cut = cut || r.limit.Load() != 0
			}
			require.Equal(t, c.cuts, cut)
		})
	}
}

func TestRateGrowsOnlyOnceSlowRequestsAreRareAgain(t *testing.T) {
	const usual = 3 * time.Millisecond
	for name, c := range map[string]struct{ requestsPerStep, steps int }{
		"fast requests follow": {slowShare / 10, 40},
		"no requests follow":   {0, maxDebt + 1},
	} {
		t.Run(name, func(t *testing.T) {
			r := NewRate(func() {})
			noisy, quiet := r.Bucket(), r.Bucket()
			for range minSamples {
				quiet.Observe(true, usual)
			}
			noisy.Charge(1)
			for range 100 {
				quiet.Observe(true, 4*usual)
			}
			r.Adjust(true, false)
			cut := r.limit.Load()
			require.NotZero(t, cut)
			for step := range c.steps {
				for range c.requestsPerStep {
					quiet.Observe(true, usual)
				}
				if r.Adjust(true, false); step == c.steps/2 {
					require.Equal(t, cut, r.limit.Load())
				}
			}
			require.Greater(t, r.limit.Load(), cut)
		})
	}
}

func TestWritesInFlightAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewRate(func() {}).Bucket()
		done, err := b.Write(t.Context(), 2*maxWriting)
		require.NoError(t, err, "a write of any size can begin")
		_, err = b.Write(t.Context(), 1)
		require.ErrorIs(t, err, ErrBusy)
		done()
		for range 4 {
			_, err = b.Write(t.Context(), maxWriting/4)
			require.NoError(t, err)
		}
	})
}

func TestSustainedWorkHasNoBurstLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRate(func() {})
		b := r.Bucket()
		for range 20 {
			require.Zero(t, work(t, b, 1))
			pause.For(t.Context(), 50*time.Millisecond)
		}
		r.Adjust(true, true)
		require.True(t, b.Paced())
	})
}

func TestScansAreBoundedOnlyOnASharedHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRate(func() {})
		noisy, quiet := r.Bucket(), r.Bucket()
		for range r.scans + 1 {
			require.True(t, noisy.BeginScan(), "the tenant is alone")
		}
		require.True(t, quiet.BeginScan())
		require.False(t, noisy.BeginScan())
		noisy.EndScan()
		noisy.EndScan()
		require.True(t, noisy.BeginScan())
		require.False(t, noisy.BeginScan())
		pause.For(t.Context(), SharedLasts+time.Second)
		require.True(t, noisy.BeginScan(), "the neighbor is idle")
	})
}
