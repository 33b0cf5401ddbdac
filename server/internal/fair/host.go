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
	// step is the interval at which the width, the limit on a tenant's requests in flight, is
	// adjusted.
	step = 25 * time.Millisecond
	// minWidth is the number of requests that a tenant may always have in flight.
	minWidth = 2
	// idleSteps is how many steps without bulk work or demand above minWidth pass before the host
	// stops sampling.
	idleSteps = 80
	// Every neighborCheckSteps steps, the host checks whether more than one cluster is in use. If
	// so, the width applies for the next neighborTTL.
	neighborCheckSteps = 40
	neighborTTL        = 30 * time.Second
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
	// cpuContended reports whether the CPUs were contended since its last call. used returns how
	// many clusters were in use since its last call.
	cpuContended func() bool
	used         func() int

	// width limits each tenant's requests in flight; 0 means no limit. steps counts the finished
	// steps.
	width, steps atomic.Int64
	// demand is the highest number of running and queued requests of any tenant during this step.
	demand atomic.Int64
	busy   chan struct{}
	// queues is the set of *Line that may have queued requests.
	queues sync.Map
	// Bulk is the rate of large requests.
	Bulk *bulk.Rate
	disk disk
}

// New returns a Host. The caller must call Run. used returns how many clusters, including the host
// cluster, were in use since its last call. logLatency returns the durations of all writes to the
// raft log.
func New(used func() int, logLatency func() histogram.Snapshot) *Host {
	h := &Host{cpuContended: newDelays().cpuContended, used: used, busy: make(chan struct{}, 1), disk: disk{latency: logLatency}}
	h.Bulk = bulk.NewRate(h.wake)
	return h
}

// Run adjusts the width and the bulk rate whenever a tenant is busy, until ctx is canceled.
func (h *Host) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-h.busy:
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
	h.cpuContended() // discard the delays from before this busy period
	var neighborSeen, shared time.Time
	lastBulk := -idleSteps
	for n, calm := 0, 0; calm < idleSteps; n++ {
		undecided := n-lastBulk < idleSteps && time.Since(shared) >= sharedLasts
		if (n%neighborCheckSteps == 0 || (undecided && n%sharedSteps == 0)) && h.used() > 1 {
			if neighborSeen = time.Now(); n > 0 {
				shared = neighborSeen
			}
		}
		var late bool
		select {
		case <-ctx.Done():
			return
		case due := <-tick.C:
			late = time.Since(due) >= lateStep
		}
		demand, cpuContended := h.demand.Swap(0), h.cpuContended()
		isShared := time.Since(shared) < sharedLasts || h.Bulk.Shared()
		if h.Bulk.Adjust(isShared, h.disk.contended() || cpuContended || late) {
			lastBulk = n
		}
		if calm++; demand > minWidth || lastBulk == n {
			calm = 0
		}
		if time.Since(neighborSeen) > neighborTTL {
			h.setWidth(0)
		} else {
			h.setWidth(nextWidth(h.width.Load(), demand, cpuContended, n))
		}
	}
}

// growSteps is the number of steps between increases of the width. Each increase adds a sixteenth.
const growSteps = 4

// nextWidth returns the width after step n. demand is the demand of the busiest tenant in that
// step.
func nextWidth(width, demand int64, cpuContended bool, n int) int64 {
	switch {
	case cpuContended && width == 0:
		return max(demand/2, minWidth)
	case cpuContended:
		return max(min(width, demand)/2, minWidth)
	case width != 0 && width < 2*demand && n%growSteps == 0:
		return width + max(width/16, 1)
	}
	return width
}

// setWidth publishes the width, starts the next step, and admits the queued requests that now fit.
func (h *Host) setWidth(width int64) {
	h.width.Store(width)
	h.steps.Add(1)
	for line := range h.queues.Range {
		line.(*Line).admit()
	}
}

// recordDemand records a tenant's demand: the number of its running and queued requests.
func (h *Host) recordDemand(n int64) {
	if n <= minWidth || n <= h.demand.Load() {
		return
	}
	h.demand.Store(n) // a larger value that is lost in a race is reported again
	h.wake()
}

// wake makes Run start sampling the load.
func (h *Host) wake() {
	notify.Wake(h.busy)
}
