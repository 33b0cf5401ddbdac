package main

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"

	"github.com/kvd-io/kvd/internal/pebbleutil"
)

const (
	// gcPercent is the GOGC for a small live heap. It trades memory for CPU: with Go's default, a
	// member that serves only gets would spend another 10% of its CPU on garbage collection.
	gcPercent = 200
	// defaultGCPercent is Go's default GOGC.
	defaultGCPercent = 100
	// minGCPercent is the lowest GOGC. kvd lowers GOGC below Go's default of 100 only to keep the
	// heap from growing by more than largeGrowth bytes between collections. That affects only large
	// heaps, which mostly hold the memory of idle tenants.
	minGCPercent = 35
	largeGrowth  = 192 << 20
	// minStorePercent is the lowest GOGC for a heap that consists mostly of Pebble's block cache
	// and memtables. Such a heap still needs some room to grow, because reads evict cached blocks,
	// which become garbage.
	minStorePercent = 10
	// heapGrowth is how many bytes the heap should grow between two garbage collections. More
	// growth would use memory and save little CPU. This target applies only while the resulting
	// GOGC is between defaultGCPercent and gcPercent.
	heapGrowth = 48 << 20
)

// gcTuner lowers GOGC as the live heap grows, to keep the bytes allocated between collections
// roughly constant. It runs after every collection, from the cleanup of an unreachable object.
//
// No fixed GOGC suits both small and large heaps (BenchmarkGOGC, -cpu 1, AMD EPYC, median of three
// runs). With a live heap of 16 MiB, the tuner's GOGC needs 400 µs of CPU time per allocated MiB,
// and 100 needs 610 µs. With 400 MiB, of which 300 MiB are the store's buffers, the heap goal is
// 610 MiB, instead of 1,130 MiB with 100 and 1,910 MiB with 200. That saving costs CPU time: 600 µs
// per allocated MiB, instead of 300 µs and 180 µs.
type gcTuner struct {
	growth  uint64
	percent int
	sample  []metrics.Sample
}

// tuneGC adjusts GOGC now and after every collection.
func tuneGC(growth uint64) {
	t := &gcTuner{growth: growth, sample: []metrics.Sample{{Name: "/gc/heap/live:bytes"}}}
	t.adjust()
	t.arm()
}

func (t *gcTuner) arm() {
	// The object contains a pointer, so that the runtime does not combine it with other tiny
	// objects in one allocation.
	runtime.AddCleanup(new(*gcTuner), func(t *gcTuner) {
		t.adjust()
		t.arm()
	}, t)
}

// adjust sets GOGC for the live heap size that the last collection measured. Setting GOGC briefly
// stops the world, so changes below 10% are skipped.
func (t *gcTuner) adjust() {
	metrics.Read(t.sample)
	live, store := t.sample[0].Value.Uint64(), uint64(0)
	if pebbleutil.InHeap {
		store = pebbleutil.BufferBytes()
	}
	percent := percentWithStore(live, store, t.growth)
	if d := percent - t.percent; d*d*100 < t.percent*t.percent {
		return
	}
	t.percent = percent
	debug.SetGCPercent(percent)
}

// percentWithStore is like percentFor, but for a heap that includes Pebble's memtables and cached
// blocks. The parameter store is their size in bytes. They contain no pointers and cost the garbage
// collector almost nothing, so they do not increase the allowed heap growth.
func percentWithStore(live, store, growth uint64) int {
	if live == 0 || store == 0 {
		return percentFor(live, growth)
	}
	rest := live - min(store, live)
	allowed := max(rest*uint64(percentFor(rest, growth))/100, min(live, growth/2))
	return max(int(allowed*100/live), minStorePercent)
}

// percentFor returns the GOGC at which the heap grows by about growth bytes before the next
// collection. The parameter live is the size of the live heap in bytes. The result is between
// minGCPercent and gcPercent. It is below Go's default only if the live heap exceeds largeGrowth.
func percentFor(live, growth uint64) int {
	if live == 0 {
		return gcPercent
	}
	least := min(max(largeGrowth*100/live, minGCPercent), defaultGCPercent)
	return int(min(max(growth*100/live, least), gcPercent))
}
