package main

import "math"

const (
	// closeEnough is the precision of the capacity search. The search ends once the smallest load
	// that failed is at most this factor above the largest load that passed.
	closeEnough = 1.1
	// opinions is the number of consecutive failures after which a load counts as too high. A
	// single failure may be caused by other work on the machine.
	opinions = 2
)

// capacity searches for the highest load that a system can sustain. It doubles the load until a run
// fails, and then bisects between the last success and that failure.
type capacity struct {
	next             int // the load to try next
	carried, tooMany int // highest pass and lowest failure; 0 if none yet
	failed           int // consecutive failed runs at next
	most             int
}

func newCapacity(first, most int) *capacity { return &capacity{next: first, most: most} }

// tried records whether the system sustained the load c.next, and chooses the next load.
func (c *capacity) tried(carried bool) {
	if !carried {
		if c.failed++; c.failed < opinions {
			return
		}
		c.tooMany = c.next
	} else {
		c.carried = c.next
	}
	c.failed = 0
	switch {
	case c.tooMany == 0:
		c.next = min(2*c.carried, c.most)
	case c.carried == 0:
		c.next = c.tooMany / 2
	default:
		c.next = int(math.Sqrt(float64(c.carried) * float64(c.tooMany)))
	}
}

// known reports whether the search has finished.
func (c *capacity) known() bool {
	return c.next <= c.carried || c.tooMany > 0 && float64(c.tooMany) <= closeEnough*float64(c.carried)
}
