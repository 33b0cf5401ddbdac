package slowest

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/monotime"
)

// least is what is never worth being kept.
const least = time.Millisecond

// List keeps the slowest things. New makes one.
type List[T any] struct {
	size int
	span time.Duration

	// enough is the duration that has to be exceeded until a moment, both in nanoseconds.
	enough, until atomic.Int64

	mu struct {
		sync.Mutex
		// present and past begin with the slowest.
		present, past []Entry[T]
	}
}

// Entry is one thing.
type Entry[T any] struct {
	// At is when it ended, Took for how long it lasted.
	At   time.Time
	Took time.Duration
	What T
}

// New returns a list that keeps so many things of the present span of time, and of the one before.
func New[T any](size int, span time.Duration) *List[T] {
	return &List[T]{size: size, span: span}
}

// Wants reports whether something that has ended now would be kept. A nil list wants nothing.
func (l *List[T]) Wants(took time.Duration, now time.Time) bool {
	return l != nil && took > least && (int64(took) > l.enough.Load() || monotime.Of(now) >= l.until.Load())
}

// Add keeps something if it is slow enough.
func (l *List[T]) Add(e Entry[T]) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.turnLocked(e.At)
	i, _ := slices.BinarySearchFunc(l.mu.present, e.Took, func(o Entry[T], took time.Duration) int { return cmp.Compare(took, o.Took) })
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

// turnLocked begins another span of time when the present one is over.
func (l *List[T]) turnLocked(now time.Time) {
	until := l.until.Load()
	if monotime.Of(now) < until {
		return
	}
	l.mu.past = l.mu.present
	if monotime.Of(now) >= until+int64(l.span) {
		l.mu.past = nil
	}
	l.mu.present = nil
	l.enough.Store(0)
	l.until.Store(monotime.Of(now.Add(l.span)))
}

// Entries returns what is kept, the slowest first.
func (l *List[T]) Entries(now time.Time) []Entry[T] {
	l.mu.Lock()
	l.turnLocked(now)
	all := slices.Concat(l.mu.present, l.mu.past)
	l.mu.Unlock()
	slices.SortStableFunc(all, func(a, b Entry[T]) int { return cmp.Compare(b.Took, a.Took) })
	return all
}
