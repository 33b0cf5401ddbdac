package invariants

import (
	"math/rand/v2"
	"time"
)

// stalls is set to "on" by the linker flags of make stress.
var stalls string

const (
	stallOneIn = 32
	maxStall   = 20 * time.Millisecond
)

// Stall marks a point at which a goroutine has just handed an object to another goroutine. Under
// make stress it sometimes sleeps, so that the new owner finishes first. If the caller still uses
// the object, that then fails within seconds instead of depending on a rare preemption.
func Stall() {
	if Enabled && stalls == "on" && rand.IntN(stallOneIn) == 0 {
		time.Sleep(rand.N(maxStall))
	}
}
