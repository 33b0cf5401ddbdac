package logging

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// minDuration is the duration that an item must exceed to be recorded at all.
const minDuration = time.Millisecond

// SlowestList keeps the slowest items of the current time window and the previous one. Create one
// with NewSlowestList.
//
// Nearly all items are too fast for the list, and rejecting such an item costs only two
// comparisons. The number of stored items is bounded, and old items expire automatically.
type SlowestList[T any] struct {
	size int
	span time.Duration

	// The field enough is the duration that an item must exceed to be among the slowest of the
	// current time window. The field until is the end of that window, as a timestamp of
	// timeutil.MonoNow. Both are in nanoseconds.
	enough, until atomic.Int64

	mu struct {
		sync.Mutex
		// present and past hold the items of the current and the previous time window, slowest
		// first.
		present, past []SlowestEntry[T]
	}
}

// SlowestEntry is one recorded item.
type SlowestEntry[T any] struct {
	// At is when the item finished, and Took is its duration.
	At   time.Time
	Took time.Duration
	What T
}

// NewSlowestList returns a list that keeps the slowest items of the current and the previous time
// window. The argument size is the number of items per window, and span is the length of a window.
func NewSlowestList[T any](size int, span time.Duration) *SlowestList[T] {
	return &SlowestList[T]{size: size, span: span}
}

// Wants reports whether an item that finishes now would be kept. It returns false for a nil list.
func (l *SlowestList[T]) Wants(took time.Duration, now time.Time) bool {
	return l != nil && took > minDuration && (int64(took) > l.enough.Load() || timeutil.MonoOf(now) >= l.until.Load())
}

// Add records an item if it is among the slowest of the current window.
func (l *SlowestList[T]) Add(e SlowestEntry[T]) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.turnLocked(e.At)
	i, _ := slices.BinarySearchFunc(l.mu.present, e.Took, func(o SlowestEntry[T], took time.Duration) int { return cmp.Compare(took, o.Took) })
	if i == l.size {
		return
	}
	l.mu.present = slices.Insert(l.mu.present, i, e)
	if len(l.mu.present) > l.size {
		clear(l.mu.present[l.size:])
		l.mu.present = l.mu.present[:l.size]
	}
	if len(l.mu.present) == l.size {
		l.enough.Store(int64(l.mu.present[l.size-1].Took))
	}
}

// turnLocked starts a new window if the current one has ended.
func (l *SlowestList[T]) turnLocked(now time.Time) {
	until := l.until.Load()
	if timeutil.MonoOf(now) < until {
		return
	}
	l.mu.past = l.mu.present
	if timeutil.MonoOf(now) >= until+int64(l.span) {
		l.mu.past = nil
	}
	l.mu.present = nil
	l.enough.Store(0)
	l.until.Store(timeutil.MonoOf(now.Add(l.span)))
}

// Entries returns the items of the current and the previous time window, slowest first.
func (l *SlowestList[T]) Entries(now time.Time) []SlowestEntry[T] {
	l.mu.Lock()
	l.turnLocked(now)
	all := slices.Concat(l.mu.present, l.mu.past)
	l.mu.Unlock()
	slices.SortStableFunc(all, func(a, b SlowestEntry[T]) int { return cmp.Compare(b.Took, a.Took) })
	return all
}
