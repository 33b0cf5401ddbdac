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
	// needs. The check runs only while more than the minimum number of revisions is reserved.
	WindowIdle = 500 * time.Millisecond
	// windowSpan is the period over which revision use is measured, and windowMarks is the number
	// of samples in that period.
	windowSpan  = 500 * time.Millisecond
	windowMarks = 16
)

// window decides the size of the revision window, the range of revisions that the sequencer
// reserves in advance. It bases the size on the number of revisions used in the last half second.
// It reads no clock and does no I/O: the sequencer reports all events to it.
//
// After a crash, the next sequencer skips the unused revisions of the window. To keep that gap
// small, the size is at most the largest of these values:
//   - the number of revisions used in the last half second;
//   - MinWindow;
//   - twice the number of revisions that callers are waiting for.
//
// The size is not based on predicted use, because a wrong prediction would skip more revisions.
// That would happen after a burst, or after several failovers in a row.
//
// The window is extended when half of it is used, which leaves a quarter of a second for the
// extension. If use grows faster, callers wait for a few extensions, each 50% larger than the last.
type window struct {
	size int64
	// marks holds samples of the sequencer's revision counter, oldest first. They cover the last
	// half second (windowSpan) and show how many revisions were used in that time.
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

// shrink decides whether the sequencer has reserved too many revisions. remaining is the number of
// reserved revisions that are still unused. If that is too many, shrink returns how many to keep,
// and true.
func (w *window) shrink(now time.Duration, next, remaining int64) (keep int64, ok bool) {
	keep = min(max(w.used(now, next), MinWindow), maxWindow)
	if remaining <= keep+keep/4 {
		return 0, false
	}
	w.size = keep
	return keep, true
}

// mayShrink reports whether the number of unused reserved revisions (remaining) is more than an
// idle sequencer would keep. If so, [window.shrink] reduces that number once traffic stops.
func mayShrink(remaining int64) bool { return remaining > MinWindow+MinWindow/4 }
