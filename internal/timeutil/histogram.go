package timeutil

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// maxBuckets is the maximum number of buckets, including the overflow bucket.
const maxBuckets = 32

// Histogram counts durations in buckets whose bounds double. Metrics code and health checks read a
// [HistogramSnapshot]. A Histogram is safe for concurrent use, and a nil one counts nothing.
// Observe must never allocate or take a lock.
//
// Prometheus' histogram is not used, because each request is observed and each tenant has its own
// histograms. With 20 buckets, an observation takes 18 ns instead of 49 ns, and a new histogram
// allocates 288 bytes instead of 1,424 bytes (BenchmarkAgainstPrometheus, -cpu 1, AMD EPYC, median
// of five runs).
type Histogram struct {
	lowest  time.Duration
	bounded int
	sum     atomic.Int64
	counts  [maxBuckets]atomic.Uint64
}

// NewHistogram returns a histogram of n buckets, at most 31, whose upper bounds are lowest,
// 2*lowest, 4*lowest and so on, plus an overflow bucket.
func NewHistogram(lowest time.Duration, n int) *Histogram {
	return &Histogram{lowest: max(lowest, 1), bounded: min(max(n, 1), maxBuckets-1)}
}

// Observe counts a duration.
func (h *Histogram) Observe(d time.Duration) {
	if h == nil {
		return
	}
	d = max(d, 0)
	bucket := 0
	if d > h.lowest {
		bucket = min(bits.Len64(uint64((d-1)/h.lowest)), h.bounded)
	}
	h.counts[bucket].Add(1)
	h.sum.Add(int64(d))
}

// Since records the duration from the given start time until now.
func (h *Histogram) Since(began time.Time) { h.Observe(time.Since(began)) }

// HistogramSnapshot is a copy of a histogram's counts.
type HistogramSnapshot struct {
	// Count is the number of observations, and Sum is their total.
	Count uint64
	Sum   time.Duration
	// Bounds holds the buckets' upper bounds. Cumulative holds the number of observations at or
	// below each bound.
	Bounds     []time.Duration
	Cumulative []uint64
}

// Snapshot returns a copy of the counts. It may or may not include concurrent observations.
func (h *Histogram) Snapshot() HistogramSnapshot {
	if h == nil {
		return HistogramSnapshot{}
	}
	s := HistogramSnapshot{
		Sum:    time.Duration(h.sum.Load()),
		Bounds: make([]time.Duration, h.bounded), Cumulative: make([]uint64, h.bounded),
	}
	for i := range h.bounded {
		s.Count += h.counts[i].Load()
		s.Bounds[i], s.Cumulative[i] = h.lowest<<i, s.Count
	}
	s.Count += h.counts[h.bounded].Load()
	return s
}
