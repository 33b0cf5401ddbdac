package invariants

import (
	"math/rand/v2"
	"time"
)

// stalls enables the random delays of Stall. "make stress" sets it to "on" with a linker flag.
var stalls string

const (
	stallOneIn = 32
	maxStall   = 20 * time.Millisecond
)

// Stall marks a point at which a goroutine has just handed an object to another goroutine. In a
// "make stress" build it sometimes sleeps, so that the receiving goroutine finishes first. If the
// caller wrongly still uses the object, tests then fail within seconds instead of depending on a
// rare preemption.
func Stall() {
	if Enabled && stalls == "on" && rand.IntN(stallOneIn) == 0 {
		time.Sleep(rand.N(maxStall))
	}
}
