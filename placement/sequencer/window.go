package sequencer

import (
	"time"
)

const (
	// MinWindow is the size of an idle sequencer's window, and the most that a crash of an idle
	// cluster skips.
	MinWindow = 128
	// maxWindow bounds a window whatever the load.
	maxWindow = 1 << 20
	// WindowIdle is how often an oversized window is checked.
	WindowIdle = 500 * time.Millisecond
	// windowSpan is the time whose use the window holds, windowMarks how many parts it is cut into.
	windowSpan  = 500 * time.Millisecond
	windowMarks = 16
)

// window sizes the revision window to what was used within the last half second. It is pure: the
// sequencer tells it what happens.
//
// A crash skips the unused part of the window. So the window never holds more than the largest of
// recent use, MinWindow, and twice what callers are waiting for. Predicting future use would skip
// more whenever the prediction is wrong, as after a burst or several failovers in a row. The window
// is extended when half of it is used, which leaves a quarter of a second. If use grows faster,
// callers wait for a few extensions, each 50% larger than the last.
type window struct {
	size int64
	// marks say what the next revision was at some moments of the last windowSpan, in order.
	marks []windowMark
}

type windowMark struct {
	at   time.Duration
	next int64
}

// reset begins an epoch.
func (w *window) reset(now time.Duration, next int64) {
	*w = window{size: MinWindow, marks: append(w.marks[:0], windowMark{now, next})}
}

// low reports whether it is time to extend.
func (w *window) low(remaining int64) bool { return remaining < w.size/2 }

// used returns how many revisions were allotted within the last windowSpan, or a little less.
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

// extend returns how far above the next revision the new window is to reach. need is what the
// waiting callers want at once.
func (w *window) extend(now time.Duration, next, need int64) int64 {
	w.size = min(max(w.used(now, next), MinWindow), maxWindow)
	return max(w.size, 2*need)
}

// shrink looks at a window of which remaining revisions are unused. It returns how many to keep; ok
// is false if the window may stay as it is.
func (w *window) shrink(now time.Duration, next, remaining int64) (keep int64, ok bool) {
	keep = min(max(w.used(now, next), MinWindow), maxWindow)
	if remaining <= keep+keep/4 {
		return 0, false
	}
	w.size = keep
	return keep, true
}

// watchful reports whether the window is large enough for shrink to be of use, if traffic stops
// now.
func watchful(remaining int64) bool { return remaining > MinWindow+MinWindow/4 }
