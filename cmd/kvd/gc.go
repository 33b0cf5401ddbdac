package main

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

const (
	// gcPercent trades memory for CPU while little is alive: with Go's own setting a member that
	// does nothing but answer gets would spend a tenth of its CPU more on collections.
	gcPercent = 200
	// usualGCPercent is Go's own setting.
	usualGCPercent = 100
	// leastGCPercent is for a heap of which so much is alive that it would grow by more than
	// largeGrowth. Such a one is mostly that of tenants with nothing to do.
	leastGCPercent = 35
	largeGrowth    = 192 << 20
	// heapGrowth is how many bytes the heap may grow by between two collections, as long as
	// usualGCPercent allows it. That many cost next to nothing to collect, whatever is alive, and
	// more only take memory.
	heapGrowth = 48 << 20
)

// gcTuner lowers GOGC while much of the heap is alive, so that collections lie about as many bytes
// apart as they do while little is. It looks after every collection: an object without owner is
// finalized after each.
type gcTuner struct {
	growth  uint64
	percent int
	sample  []metrics.Sample
}

// sentinel is what is finalized. It has a pointer, so that it is not allocated together with other
// tiny objects.
type sentinel struct{ t *gcTuner }

// tuneGC sets the garbage collector, now and after every collection.
func tuneGC(growth uint64) {
	t := &gcTuner{growth: growth, sample: []metrics.Sample{{Name: "/gc/heap/live:bytes"}}}
	t.adjust()
	t.arm()
}

func (t *gcTuner) arm() {
	runtime.SetFinalizer(&sentinel{t}, func(s *sentinel) {
		s.t.adjust()
		s.t.arm()
	})
}

// adjust follows what the last collection has found alive. Setting GOGC stops the world for a
// moment, so small differences are let be.
func (t *gcTuner) adjust() {
	metrics.Read(t.sample)
	percent := percentFor(t.sample[0].Value.Uint64(), t.growth)
	if d := percent - t.percent; d*d*100 < t.percent*t.percent {
		return
	}
	t.percent = percent
	debug.SetGCPercent(percent)
}

// percentFor is the GOGC with which a heap of so many bytes alive grows by about growth.
func percentFor(live, growth uint64) int {
	if live == 0 {
		return gcPercent
	}
	least := min(max(largeGrowth*100/live, leastGCPercent), usualGCPercent)
	return int(min(max(growth*100/live, least), gcPercent))
}
