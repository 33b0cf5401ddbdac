package compactor

import "time"

// window holds the revision samples of the last retention period, and finds the revision that is
// old enough to be compacted.
type window struct {
	period, interval, sample time.Duration
	notes                    []note
	// last is the time of the last compaction, or of the first sample if there has been none.
	last time.Time
	// begun is set after the first compaction, which waits for a full period. Later compactions
	// wait only for interval.
	begun bool
}

// note is a revision and when it was current.
type note struct {
	at       time.Time
	revision int64
}

func newWindow(period time.Duration) *window {
	interval := min(period, maxInterval)
	return &window{period: period, interval: interval, sample: max(interval/samplesPerInterval, minSample)}
}

// note records a sample of the current revision.
func (w *window) note(now time.Time, revision int64) {
	if w.last.IsZero() {
		w.last = now
	}
	w.notes = append(w.notes, note{now, revision})
	// Of the samples that are older than the retention period, only the newest is needed.
	for len(w.notes) > 1 && now.Sub(w.notes[1].at) >= w.period {
		w.notes = w.notes[1:]
	}
}

// due is the revision to compact now, 0 for none.
func (w *window) due(now time.Time) int64 {
	wait := w.period
	if w.begun {
		wait = w.interval
	}
	if now.Sub(w.last) < wait || len(w.notes) == 0 || now.Sub(w.notes[0].at) < w.period {
		return 0
	}
	return w.notes[0].revision
}

// compacted records a compaction.
func (w *window) compacted(now time.Time, _ int64) { w.last, w.begun = now, true }
