package main

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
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
