package sequencer

import (
	"time"

	"golang.org/x/sys/unix"
)

// BootClock reads the clock that measures read leases. On macOS, CLOCK_MONOTONIC_RAW keeps counting
// while the machine sleeps. The clock behind time.Since does not.
func BootClock() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &ts); err != nil {
		// Every macOS that Go supports has this clock, and without it no lease is safe.
		panic("placement: CLOCK_MONOTONIC_RAW cannot be read: " + err.Error())
	}
	return time.Duration(ts.Nano())
}
