package timeutil

import (
	"slices"
	"time"
)

const (
	// maxSkewMillis is how far the clocks of members may differ before one of them counts as wrong.
	maxSkewMillis = int64(10 * time.Second / time.Millisecond)
	// maxAgeMillis is the age from which a reading counts as taken before the clock was set, as on
	// a machine that boots in 1970.
	maxAgeMillis = int64(5 * 365 * 24 * time.Hour / time.Millisecond)
)

// Interval is the time between two reliable readings of the wall clock, given by their indexes. All
// readings between them are unreliable. From is -1 if no reliable reading precedes the interval,
// and To is the number of readings if none follows it.
type Interval struct{ From, To int }

// IntervalsAt returns the intervals that contain the time at. There is at least one. The readings
// must be in the order in which they were taken. All times are in Unix milliseconds.
//
// A reading is unreliable if it is years older than at, or in the future. If the clock went back,
// it is unknown whether it was wrong before or after that step, so all readings that contradict
// each other are unreliable.
func IntervalsAt(readings []int64, at, now int64) (found []Interval) {
	plausible := func(t int64) bool { return at-maxAgeMillis < t && t < max(at, now)+maxSkewMillis }
	reliable := make([]bool, len(readings))
	latest := at - maxAgeMillis
	for i, t := range readings {
		if plausible(t) {
			reliable[i], latest = t > latest-maxSkewMillis, max(latest, t)
		}
	}
	earliest := latest
	for i, t := range slices.Backward(readings) {
		if plausible(t) {
			reliable[i], earliest = reliable[i] && t < earliest+maxSkewMillis, min(earliest, t)
		}
	}
	from := -1
	for to := range len(readings) + 1 {
		last := to == len(readings)
		if !last && !reliable[to] {
			continue
		}
		if (from < 0 || readings[from] <= at) && (last || at < readings[to]) {
			found = append(found, Interval{from, to})
		}
		from = to
	}
	return found
}
