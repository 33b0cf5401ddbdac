package sequencer

import (
	"time"
)

const (
	// MinWindow is the number of revisions that an idle sequencer reserves in advance. It is
	// therefore the maximum number of revisions that are skipped when an idle cluster crashes.
	MinWindow = 128
	// maxWindow limits the number of revisions that the sequencer reserves in advance, under any
	// load.
	maxWindow = 1 << 20
	// WindowIdle is how often the sequencer checks whether it has reserved more revisions than it
	// needs, while its reservation is larger than the minimum.
	WindowIdle = 500 * time.Millisecond
	// windowSpan is the period over which revision use is measured, and windowMarks is the number
	// of samples in that period.
	windowSpan  = 500 * time.Millisecond
	windowMarks = 16
)

// window decides the size of the revision window, the range of revisions that the sequencer
// reserves in advance. It bases the size on the number of revisions used in the last half second.
// It is pure: the sequencer reports all events to it.
//
// A crash skips the unused part of the window. So the window never holds more than the largest of
// these three: the recent use, MinWindow, and twice the number of revisions that callers are
// waiting for. Predicting future use would skip more revisions whenever the prediction is wrong, as
// after a burst or after several failovers in a row. The window is extended when half of it is
// used, which leaves a quarter of a second for the extension. If use grows faster, callers wait for
// a few extensions, each 50% larger than the last.
type window struct {
	size int64
	// marks are samples of the next revision during the last windowSpan, oldest first.
	marks []windowMark
}

type windowMark struct {
	at   time.Duration
	next int64
}

// reset returns the window to its minimum size at the start of an epoch.
func (w *window) reset(now time.Duration, next int64) {
	*w = window{size: MinWindow, marks: append(w.marks[:0], windowMark{now, next})}
}

// low reports whether so few reserved revisions remain that the window should be extended.
func (w *window) low(remaining int64) bool { return remaining < w.size/2 }

// used returns how many revisions were assigned within the last windowSpan. It may underestimate,
// because it relies on samples.
func (w *window) used(now time.Duration, next int64) int64 {
	old := 0
	for old < len(w.marks) && w.marks[old].at < now-windowSpan {
		old++
	}
	w.marks = append(w.marks[:0], w.marks[old:]...)
	if n := len(w.marks); n == 0 || now-w.marks[n-1].at >= windowSpan/windowMarks {
		w.marks = append(w.marks, windowMark{now, next})
	}
	return next - w.marks[0].next
}

// extend returns how many revisions to reserve, counted from the next revision. need is the number
// of revisions that callers are already waiting for.
func (w *window) extend(now time.Duration, next, need int64) int64 {
	w.size = min(max(w.used(now, next), MinWindow), maxWindow)
	return max(w.size, 2*need)
}

// shrink decides how many of the remaining reserved but unused revisions to keep. ok is false if
// the window need not shrink.
func (w *window) shrink(now time.Duration, next, remaining int64) (keep int64, ok bool) {
	keep = min(max(w.used(now, next), MinWindow), maxWindow)
	if remaining <= keep+keep/4 {
		return 0, false
	}
	w.size = keep
	return keep, true
}

// mayShrink reports whether so many reserved revisions remain that [window.shrink] would reduce
// them if traffic stopped now.
func mayShrink(remaining int64) bool { return remaining > MinWindow+MinWindow/4 }
