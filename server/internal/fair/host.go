package fair

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/bulk"
	"github.com/kvd-io/kvd/internal/histogram"
	"github.com/kvd-io/kvd/internal/notify"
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
	// Bulk work is paced for sharedLasts after another cluster was active. Tenants report their
	// own requests. Other activity is found by counting every sharedSteps, except for the first
	// count, which includes clusters that were in use long ago.
	sharedSteps = 8
	sharedLasts = bulk.SharedLasts
	// A step that begins lateStep late shows contention that the runtime does not see, such as that
	// with other processes.
	lateStep = 3 * time.Millisecond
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
	// Bulk is the rate of large requests.
	Bulk *bulk.Rate
	disk disk
}

// New makes a host that has to run. used tells how many of its clusters, the first one included,
// were in use since it was last called. logLatency returns the durations of all writes to the raft
// log.
func New(used func() int, logLatency func() histogram.Snapshot) *Host {
	h := &Host{crowded: newDelays().crowded, used: used, loud: make(chan struct{}, 1), disk: disk{latency: logLatency}}
	h.Bulk = bulk.NewRate(h.wake)
	return h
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
	defer h.Bulk.Adjust(false, false)
	h.disk.contended()
	h.crowded() // what was before is of no interest
	var company, shared time.Time
	lastBulk := -calmSteps
	for n, calm := 0, 0; calm < calmSteps; n++ {
		undecided := n-lastBulk < calmSteps && time.Since(shared) >= sharedLasts
		if (n%companySteps == 0 || (undecided && n%sharedSteps == 0)) && h.used() > 1 {
			if company = time.Now(); n > 0 {
				shared = company
			}
		}
		var late bool
		select {
		case <-ctx.Done():
			return
		case due := <-tick.C:
			late = time.Since(due) >= lateStep
		}
		wanted, crowded := h.wanted.Swap(0), h.crowded()
		isShared := time.Since(shared) < sharedLasts || h.Bulk.Shared()
		if h.Bulk.Adjust(isShared, h.disk.contended() || crowded || late) {
			lastBulk = n
		}
		if calm++; wanted > leastWidth || lastBulk == n {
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
	h.wake()
}

// wake makes Run follow the load.
func (h *Host) wake() {
	notify.Wake(h.loud)
}
