//go:build !linux && !darwin

package sequencer

import "time"

var processStart = time.Now()

// BootClock reads the clock that measures read leases. On these systems the clock may stop while
// the machine is suspended, so --read-mode=lease is unsafe there.
func BootClock() time.Duration { return time.Since(processStart) }
