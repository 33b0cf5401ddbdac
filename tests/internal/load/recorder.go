package load

import (
	"slices"
	"sync"
	"time"
)

// Latencies are durations in ascending order.
type Latencies []time.Duration

// Quantile returns the q-quantile, or 0 if l is empty. Quantile(1) is the maximum.
func (l Latencies) Quantile(q float64) time.Duration {
	if len(l) == 0 {
		return 0
	}
	return l[min(int(q*float64(len(l))), len(l)-1)]
}

// Sorted sorts durations in place and returns them.
func Sorted(durations []time.Duration) Latencies {
	slices.Sort(durations)
	return durations
}

// Recorder collects request latencies. The zero value is ready, and safe for concurrent use.
type Recorder struct {
	mu      sync.Mutex
	samples []sample
}

type sample struct{ began, ended time.Time }

// Done records a request that began at the given time and has just ended, unless it failed. It
// returns err.
func (r *Recorder) Done(began time.Time, err error) error {
	if err == nil {
		s := sample{began, time.Now()}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.samples = append(r.samples, s)
	}
	return err
}

// Take returns the latencies recorded so far, and resets the recorder.
func (r *Recorder) Take() Latencies { return r.TakeSince(time.Time{}) }

// TakeSince is like Take, but omits the requests that ended before t.
func (r *Recorder) TakeSince(t time.Time) Latencies {
	r.mu.Lock()
	samples := r.samples
	r.samples = nil
	r.mu.Unlock()
	var took []time.Duration
	for _, s := range samples {
		if s.ended.After(t) {
			took = append(took, s.ended.Sub(s.began))
		}
	}
	return Sorted(took)
}
