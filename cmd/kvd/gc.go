package main

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

const (
	// gcPercent is the GOGC for a small live heap. It trades memory for CPU: with Go's default, a
	// member that serves only gets would spend another 10% of its CPU on garbage collection.
	gcPercent = 200
	// defaultGCPercent is Go's default GOGC.
	defaultGCPercent = 100
	// minGCPercent is the lowest GOGC. GOGC falls below the default only if the heap would
	// otherwise grow by more than largeGrowth. Such a heap mostly belongs to idle tenants.
	minGCPercent = 35
	largeGrowth  = 192 << 20
	// heapGrowth is the target growth of the heap between two collections, in bytes, while GOGC is
	// between defaultGCPercent and gcPercent. More growth would use memory and save little CPU.
	heapGrowth = 48 << 20
)

// gcTuner lowers GOGC as the live heap grows, to keep the bytes allocated between collections
// roughly constant. It runs after every collection, from the finalizer of an unreachable object.
type gcTuner struct {
	growth  uint64
	percent int
	sample  []metrics.Sample
}

// sentinel is the object whose finalizer runs the tuner. It contains a pointer, so that the runtime
// does not combine it with other tiny objects in one allocation.
type sentinel struct{ t *gcTuner }

// tuneGC adjusts GOGC now and after every collection.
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

// adjust sets GOGC for the live heap size that the last collection measured. Setting GOGC briefly
// stops the world, so changes below 10% are skipped.
func (t *gcTuner) adjust() {
	metrics.Read(t.sample)
	percent := percentFor(t.sample[0].Value.Uint64(), t.growth)
	if d := percent - t.percent; d*d*100 < t.percent*t.percent {
		return
	}
	t.percent = percent
	debug.SetGCPercent(percent)
}

// percentFor returns the GOGC that lets a heap of live bytes grow by about growth bytes, within the
// limits above.
func percentFor(live, growth uint64) int {
	if live == 0 {
		return gcPercent
	}
	least := min(max(largeGrowth*100/live, minGCPercent), defaultGCPercent)
	return int(min(max(growth*100/live, least), gcPercent))
}
