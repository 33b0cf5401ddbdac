package timeutil

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// TestHistogramBucketsMatchLinearSearchOfBounds compares the computed buckets with a linear search
// of the bounds.
func TestHistogramBucketsMatchLinearSearchOfBounds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		lowest := time.Duration(rapid.Int64Range(1, int64(time.Second)).Draw(t, "lowest"))
		n := rapid.IntRange(1, 20).Draw(t, "n")
		h := NewHistogram(lowest, n)
		want := make([]uint64, n)
		var sum time.Duration
		observed := rapid.SliceOfN(rapid.OneOf(rapid.Int64Range(-5, int64(time.Hour)), rapid.Int64Range(0, 40)), 0, 50).Draw(t, "observed")
		for _, o := range observed {
			d := time.Duration(o)
			if o < 20 && o >= 0 { // a bucket bound or an adjacent value
				d = lowest<<(o/3) + time.Duration(o%3-1)
			}
			h.Observe(d)
			d = max(d, 0)
			sum += d
			for i := range want {
				if d <= lowest<<i {
					want[i]++
				}
			}
		}
		s := h.Snapshot()
		require.Equal(t, want, s.Cumulative)
		require.Equal(t, uint64(len(observed)), s.Count)
		require.Equal(t, sum, s.Sum)
		require.Equal(t, lowest, s.Bounds[0])
	})
}

func TestNilHistogramCountsNothing(t *testing.T) {
	var h *Histogram
	h.Observe(time.Second)
	require.Zero(t, h.Snapshot().Count)
}

func TestObserveAllocatesNothing(t *testing.T) {
	h := NewHistogram(time.Millisecond, 14)
	require.Zero(t, testing.AllocsPerRun(100, func() { h.Observe(3 * time.Millisecond) }))
}

func BenchmarkAgainstPrometheus(b *testing.B) {
	options := prometheus.HistogramOpts{Name: "h", Buckets: prometheus.ExponentialBuckets(1e-4, 2, 20)}
	own, theirs := NewHistogram(100*time.Microsecond, 20), prometheus.NewHistogram(options)
	for name, op := range map[string]func(time.Duration){
		"observe/own":        func(d time.Duration) { own.Observe(d) },
		"observe/prometheus": func(d time.Duration) { theirs.Observe(d.Seconds()) },
		"new/own":            func(time.Duration) { own = NewHistogram(100*time.Microsecond, 20) },
		"new/prometheus":     func(time.Duration) { theirs = prometheus.NewHistogram(options) },
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for d := time.Duration(0); b.Loop(); d += 997 {
				op(d % (10 * time.Millisecond))
			}
		})
	}
}
