package fair

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// step is how often the width is set.
	step = 25 * time.Millisecond
	// leastWidth is what every tenant may always have under way.
	leastWidth = 2
	// calmSteps is for how long nobody must have wanted more than that until the host stops
	// looking.
	calmSteps = 80
	// Every companySteps the host looks who is in use, and counts them for companyLasts.
	companySteps = 40
	companyLasts = 30 * time.Second
)

// Host sets the width for the tenants of one host.
type Host struct {
	// crowded tells whether goroutines had to wait since it was last called, and used how many
	// clusters were in use since then.
	crowded func() bool
	used    func() int

	// width is 0 while there is no bound. steps counts them.
	width, steps atomic.Int64
	// wanted is the most that one tenant had under way and in line during this step.
	wanted atomic.Int64
	loud   chan struct{}
	// standing has each *Line in which somebody may stand.
	standing sync.Map
}

// New makes a host that has to run. used tells how many of its clusters, the first one included,
// were in use since it was last called.
func New(used func() int) *Host {
	return &Host{crowded: newDelays().crowded, used: used, loud: make(chan struct{}, 1)}
}

// Run follows the load whenever a tenant is loud, until ctx ends.
func (h *Host) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-h.loud:
			h.follow(ctx)
		}
	}
}

func (h *Host) follow(ctx context.Context) {
	tick := time.NewTicker(step)
	defer tick.Stop()
	defer h.setWidth(0)
	h.crowded() // what was before is of no interest
	var company time.Time
	for n, calm := 0, 0; calm < calmSteps; n++ {
		if n%companySteps == 0 && h.used() > 1 {
			company = time.Now()
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		wanted, crowded := h.wanted.Swap(0), h.crowded()
		if calm++; wanted > leastWidth {
			calm = 0
		}
		if time.Since(company) > companyLasts {
			h.setWidth(0)
		} else {
			h.setWidth(nextWidth(h.width.Load(), wanted, crowded, n))
		}
	}
}

// growSteps is how often the width grows, by a sixteenth.
const growSteps = 4

// nextWidth is that after step n, in which the loudest tenant has wanted so much.
func nextWidth(width, wanted int64, crowded bool, n int) int64 {
	switch {
	case crowded && width == 0:
		return max(wanted/2, leastWidth)
	case crowded:
		return max(min(width, wanted)/2, leastWidth)
	case width != 0 && width < 2*wanted && n%growSteps == 0:
		return width + max(width/16, 1)
	}
	return width
}

// setWidth ends a step.
func (h *Host) setWidth(width int64) {
	h.width.Store(width)
	h.steps.Add(1)
	for line := range h.standing.Range {
		line.(*Line).move()
	}
}

// want is told how many requests a tenant has under way and in line.
func (h *Host) want(n int64) {
	if n <= leastWidth || n <= h.wanted.Load() {
		return
	}
	h.wanted.Store(n) // a larger one that is lost by that comes again
	select {
	case h.loud <- struct{}{}:
	default:
	}
}
