package server

import "time"

// window holds the revision samples of the last retention period, and finds the revision that is
// old enough to be compacted.
type window struct {
	period, interval, sample time.Duration
	samples                  []sample
	// last is the time of the last compaction, or of the first sample if there has been none.
	last time.Time
	// begun is set after the first compaction. The first compaction waits for the full retention
	// period, w.period. Later compactions run every w.interval.
	begun bool
}

// sample is a revision and the time at which it was current.
type sample struct {
	at       time.Time
	revision int64
}

func newWindow(period time.Duration) *window {
	interval := min(period, maxInterval)
	return &window{period: period, interval: interval, sample: max(interval/samplesPerInterval, minSample)}
}

// record adds a sample of the current revision.
func (w *window) record(now time.Time, revision int64) {
	if w.last.IsZero() {
		w.last = now
	}
	w.samples = append(w.samples, sample{now, revision})
	// Of the samples that are older than the retention period, only the newest is needed.
	for len(w.samples) > 1 && now.Sub(w.samples[1].at) >= w.period {
		w.samples = w.samples[1:]
	}
}

// due returns the revision to compact now, or 0 if no compaction is due.
func (w *window) due(now time.Time) int64 {
	wait := w.period
	if w.begun {
		wait = w.interval
	}
	if now.Sub(w.last) < wait || len(w.samples) == 0 || now.Sub(w.samples[0].at) < w.period {
		return 0
	}
	return w.samples[0].revision
}

// compacted records a compaction.
func (w *window) compacted(now time.Time, _ int64) { w.last, w.begun = now, true }
