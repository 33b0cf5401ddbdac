package mvcc

import "time"

// Throttling background work
//
// Background work sleeps after each step, to leave CPU time for requests. A sleep that ends late
// indicates CPU contention, and resets the next sleep to the maximum. A sleep that ends on time
// shortens the next sleep.
//
// The maximum shrinks as the work goes on. Otherwise a busy member might never finish the work, and
// the backlog would cost more than doing the work.

const (
	// maxSleepFactor and minSleepFactor are the longest and shortest sleeps, as multiples of the
	// preceding step's duration. The work then uses 17% and 80% of one CPU.
	maxSleepFactor, minSleepFactor = 5, 0.25
	// sleepDecay is the factor by which the next sleep is shortened if the last sleep ended on
	// time, which indicates that the CPU is not contended.
	sleepDecay = 0.75
	// timerTolerance is the timer delay that is normal on an idle machine.
	timerTolerance = time.Millisecond
	// longWork sets how fast the throttle eases during a long backlog. After background work has
	// run continuously for this long, its maximum sleep between steps is halved.
	longWork = 30 * time.Second
	// maxSleep caps the sleep after a very long step, such as one on a slow disk.
	maxSleep = 500 * time.Millisecond
)

// throttle computes how long background work sleeps after each step.
type throttle struct {
	// pause is the length of the next sleep, as a multiple of the time that the preceding step of
	// background work took.
	pause float64
	began time.Time
}

// begin resets the throttle when work arrives after an idle period.
func (t *throttle) begin(now time.Time) { *t = throttle{pause: maxSleepFactor, began: now} }

// rest returns how long to sleep after a step, rounded up to the timer resolution of 1 ms.
func (t *throttle) rest(now time.Time, step time.Duration) time.Duration {
	longer := 1 + float64(now.Sub(t.began))/float64(longWork)
	pause := max(minSleepFactor, min(t.pause, maxSleepFactor/longer))
	return min(time.Duration(pause*float64(step)).Truncate(time.Millisecond)+time.Millisecond, maxSleep)
}

// rested adapts the length of the next sleep to CPU contention. late is how much longer than
// requested the last sleep took. A late wake-up resets the sleep to its maximum, and a punctual
// wake-up shortens it.
func (t *throttle) rested(late time.Duration) {
	if late > timerTolerance {
		t.pause = maxSleepFactor
		return
	}
	t.pause = max(minSleepFactor, sleepDecay*t.pause)
}
