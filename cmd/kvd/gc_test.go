package main

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/pressure"
)

func TestGCPercentDependsOnLiveHeap(t *testing.T) {
	for _, c := range []struct {
		live uint64
		want int
	}{{0, gcPercent}, {10 << 20, gcPercent}, {64 << 20, gcPercent}, {128 << 20, 200}, {256 << 20, defaultGCPercent}, {512 << 20, 50}, {4 << 30, minGCPercent}} {
		require.Equal(t, c.want, percentFor(c.live, 256<<20), "%d bytes alive", c.live)
	}
}

func TestBlockCacheAndMemtablesDoNotRaiseGCHeapTarget(t *testing.T) {
	for _, c := range []struct {
		liveMiB, storeMiB uint64
		want              int
	}{{20, 0, gcPercent}, {10, 4, 120}, {100, 76, 48}, {400, 300, 25}, {100, 120, 24}, {4000, 3990, minStorePercent}} {
		require.Equal(t, c.want, percentWithStore(c.liveMiB<<20, c.storeMiB<<20, 48<<20), "%+v", c)
	}
}

// GOGC falls when the live heap is large, and rises again when the heap shrinks.
func TestGOGCIsLoweredWhileLiveHeapIsLarge(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(defaultGCPercent))
	tuneGC(16 << 20)
	setting := func() int {
		s := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		metrics.Read(s)
		return int(s[0].Value.Uint64())
	}
	collectUntil := func(cond func() bool) {
		t.Helper()
		require.Eventually(t, func() bool { runtime.GC(); return cond() }, time.Minute, time.Millisecond)
	}
	much := make([]byte, 64<<20)
	collectUntil(func() bool { return setting() == defaultGCPercent })
	runtime.KeepAlive(much)
	much = nil
	collectUntil(func() bool { return setting() > defaultGCPercent })
}

var garbage []byte

// BenchmarkGOGC compares the tuner's GOGC with fixed values. An operation allocates 1 MiB. The live
// heap consists of small linked objects, and of buffers like those of the store.
func BenchmarkGOGC(b *testing.B) {
	type node struct {
		next *node
		_    [56]byte
	}
	for _, heap := range []struct{ objectsMiB, storeMiB uint64 }{{16, 0}, {100, 300}} {
		tuned := percentWithStore((heap.objectsMiB+heap.storeMiB)<<20, heap.storeMiB<<20, heapGrowth)
		for _, percent := range slices.Compact([]int{defaultGCPercent, gcPercent, tuned}) {
			b.Run(fmt.Sprintf("%d+%dMiB/GOGC=%d", heap.objectsMiB, heap.storeMiB, percent), func(b *testing.B) {
				var objects *node
				for range heap.objectsMiB << 20 / 64 {
					objects = &node{next: objects}
				}
				store := make([]byte, heap.storeMiB<<20)
				runtime.GC()
				defer debug.SetGCPercent(debug.SetGCPercent(percent))
				began := pressure.CPUTime()
				for b.Loop() {
					for range 1 << 10 {
						garbage = make([]byte, 1<<10)
					}
				}
				b.ReportMetric(float64((pressure.CPUTime()-began).Microseconds())/float64(b.N), "cpu-us/op")
				goal := []metrics.Sample{{Name: "/gc/heap/goal:bytes"}}
				metrics.Read(goal)
				b.ReportMetric(float64(goal[0].Value.Uint64()>>20), "heap-goal-MiB")
				runtime.KeepAlive(objects)
				runtime.KeepAlive(store)
			})
		}
	}
}
