package sequencer

import (
	"slices"
	"time"
)

const (
	// maxRounds limits the rounds in flight. They are spaced evenly over one round-trip time.
	maxRounds = 8
	// minRoundInterval is the minimum time between two overlapping rounds. Without it, short round
	// trips would lead to many rounds that each serve only a few callers.
	minRoundInterval = 500 * time.Microsecond
)

// rounds batches callers into numbered round trips, which overlap on a long link. A round has only
// callers that were waiting when it began, so its result also serves all earlier rounds. The user
// of this type provides the lock.
type rounds[T any] struct {
	queue []T
	// inFlight holds the unfinished rounds in order. The newest has the number count.
	inFlight []round[T]
	count    uint64
	// latency is the duration of the last round that finished.
	latency time.Duration
	timer   timer
}

type round[T any] struct {
	began   time.Time
	callers []T
}

// next returns when to begin a round for the queued callers. ok is false if no caller is queued, or
// if maxRounds are in flight.
func (r *rounds[T]) next() (due time.Time, ok bool) {
	n := len(r.inFlight)
	if n > 0 {
		due = r.inFlight[n-1].began.Add(max(r.latency/maxRounds, minRoundInterval))
	}
	return due, len(r.queue) > 0 && n < maxRounds
}

// begin starts a round if one is due, and returns its callers.
func (r *rounds[T]) begin(now time.Time) (callers []T) {
	if due, ok := r.next(); !ok || due.After(now) {
		return nil
	}
	callers, r.queue = r.queue, nil
	r.inFlight = append(r.inFlight, round[T]{now, callers})
	r.count++
	return callers
}

// running reports whether the round with the given number is in flight.
func (r *rounds[T]) running(number uint64) bool {
	return number <= r.count && r.count-number < uint64(len(r.inFlight))
}

// finish ends the round with the given number and all earlier ones, and returns their callers. It
// returns nil if that round is not in flight.
func (r *rounds[T]) finish(number uint64, now time.Time) []T {
	if !r.running(number) {
		return nil
	}
	n := len(r.inFlight) - int(r.count-number)
	r.latency = now.Sub(r.inFlight[n-1].began)
	return r.remove(n)
}

// abort removes and returns all callers.
func (r *rounds[T]) abort() []T {
	callers := append(r.remove(len(r.inFlight)), r.queue...)
	r.queue = nil
	r.stopTimer()
	return callers
}

func (r *rounds[T]) remove(n int) (callers []T) {
	for _, m := range r.inFlight[:n] {
		callers = append(callers, m.callers...)
	}
	r.inFlight = slices.Delete(r.inFlight, 0, n)
	return callers
}

// overdue reports whether the oldest round has timed out.
func (r *rounds[T]) overdue(now time.Time, timeout time.Duration) bool {
	return len(r.inFlight) > 0 && now.Sub(r.inFlight[0].began) >= timeout
}

// arm sets the timer, which must exist, to fire when the next round is due or the oldest times out.
func (r *rounds[T]) arm(now time.Time, timeout time.Duration) {
	if len(r.inFlight) == 0 {
		r.timer.Stop()
		return
	}
	wait := r.inFlight[0].began.Add(timeout).Sub(now)
	if due, ok := r.next(); ok {
		wait = min(wait, due.Sub(now))
	}
	r.timer.Reset(wait)
}

func (r *rounds[T]) stopTimer() {
	if r.timer != nil {
		r.timer.Stop()
	}
}
