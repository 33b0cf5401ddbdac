package mvcc

import (
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/internal/base/monotime"
)

// Yielding to requests
//
// A compaction occupies a CPU and the disk for hundreds of milliseconds. While requests need them
// more urgently (EngineOptions.Contended), it sleeps between short steps.
//
// Sleeping must never delay writes. A compaction therefore runs at full speed if no slot is free
// for other compactions, if a caller is waiting for it, or if its level 0 is halfway to the point
// at which Pebble stalls writes.

const (
	// A yielding compaction works for at least yieldStep, and then sleeps for yieldFactor times as
	// long as it has worked, but at most for maxYield.
	yieldStep   = 500 * time.Microsecond
	yieldFactor = 10
	maxYield    = 20 * time.Millisecond
	// maxYieldLayers is the number of level 0 sublevels at which compactions stop yielding.
	maxYieldLayers = l0StopAt / 2
)

// Started implements pebble.CompactionGrantHandle.
func (d *dbSlots) Started() { d.resumed.Store(monotime.Now()) }

// MeasureCPU implements pebble.CompactionGrantHandle. Pebble calls it after every 128 keys of a
// compaction, without holding a lock.
func (d *dbSlots) MeasureCPU(kind pebble.CompactionGoroutineKind) {
	if kind == pebble.CompactionGoroutinePrimary && d.contended != nil {
		d.yield()
	}
}

// yield sleeps if the compaction has worked for long enough, and may yield now.
func (d *dbSlots) yield() {
	worked := monotime.Since(d.resumed.Load())
	if worked >= yieldStep && d.contended() && d.mayYield() {
		time.Sleep(min(yieldFactor*worked, maxYield))
		d.resumed.Store(monotime.Now())
	}
}

func (d *dbSlots) mayYield() bool {
	d.slots.mu.Lock()
	defer d.slots.mu.Unlock()
	return !d.closed && d.hurried == 0 && d.slots.mu.running < d.slots.limit && d.layers.Load() < maxYieldLayers
}
