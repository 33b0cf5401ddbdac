package mvcc

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/pebbleutil"
	"github.com/kvd-io/kvd/internal/timeutil"
)

func TestFlushedMemtableIsFreedUnlessWriteRateIsHigh(t *testing.T) {
	e := newTestEngineOn(t, newMem())
	s := openStore(t, e, "/store")
	spares := func() int64 { return s.current.Load().db.Metrics().MemTable.ZombieCount }
	for range 3 {
		fill(t, s, 64)
		require.NoError(t, s.Flush())
		require.Eventually(t, func() bool { return spares() == 1 }, time.Minute, time.Millisecond)

		flushed := time.Unix(0, s.current.Load().slots.pacer.flushed.Load())
		require.True(t, e.writeRate.add(flushed, 100*compressAllRate))
		s.freeSpareMemtable(flushed)
		require.EqualValues(t, 1, spares(), "the spare of a store with many large writes is kept")

		require.Eventually(t, func() bool {
			s.freeSpareMemtable(time.Now().Add(time.Hour))
			return spares() == 0
		}, time.Minute, time.Millisecond)
	}
	// Pebble fails here if its accounting of memtables is wrong.
	require.NoError(t, s.Close())
}

func TestStoreWithLargeValuesGetsLargerMemtables(t *testing.T) {
	e := newTestEngineOn(t, newMem())
	small, large := openStore(t, e, "/small"), openStore(t, e, "/large")
	fill(t, small, 64)
	apply(t, large, 2, largePut("k", 1, 0))
	size := func(s *Store) int {
		require.NoError(t, s.Flush())
		return int(e.memtableSizeOf(e.fs.PathJoin(s.dir, s.current.Load().name)).actual)
	}
	e.opts.MemtableBudget = 6 << 20
	require.Equal(t, minMemtableBytes, size(small))
	require.Equal(t, largeValueMemtableBytes, size(large))
	e.opts.MemtableBudget = 5 << 20
	require.Equal(t, minMemtableBytes, size(large), "the budget is too small for a third store")
}

func TestStoreWithSmallValuesCollectsMoreFlushesOfSmallerMemtables(t *testing.T) {
	const mib = 1 << 20
	for name, tt := range map[string]struct {
		effect                       *Effect
		budget, memtable, base, most int64
	}{
		"small values":    {put("k", "v", 1), 16 * mib, 2 * mib, 64 * mib, 2 * maxLayers},
		"small budget":    {put("k", "v", 1), 4 * mib, minMemtableBytes, 16 * mib, 2 * maxLayers},
		"smallest budget": {put("k", "v", 1), 2 * mib, minMemtableBytes, 8 * mib, maxLayers},
		"large budget":    {put("k", "v", 1), 64 * mib, memtableBytes, 64 * mib, maxLayers},
		"large values":    {largePut("k", 1, 0), 24 * mib, 6 * mib, 64 * mib, maxLayers},
		"empty":           {nil, 16 * mib, 4 * mib, 64 * mib, maxLayers},
	} {
		t.Run(name, func(t *testing.T) {
			e := newTestEngineOn(t, newMem())
			e.opts.MemtableBudget = tt.budget
			if tt.effect != nil {
				s := openStore(t, e, "/store")
				apply(t, s, 2, tt.effect)
				require.NoError(t, errors.Join(s.Flush(), s.Close()))
			}
			g := openStore(t, e, "/store").current.Load()

			dir := e.fs.PathJoin("/store", g.name)
			names, err := e.fs.List(dir)
			require.NoError(t, err)
			names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, "OPTIONS-") })
			f, err := e.fs.Open(e.fs.PathJoin(dir, slices.Max(names)))
			require.NoError(t, err)
			defer f.Close()
			options, err := io.ReadAll(f)
			require.NoError(t, err)
			require.Contains(t, string(options), fmt.Sprintf("mem_table_size=%d\n", tt.memtable))
			require.Contains(t, string(options), fmt.Sprintf("lbase_max_bytes=%d\n", tt.base))

			now := time.Now()
			g.slots.pacer.written.Store(timeutil.MonoOf(now))
			for _, layers := range []int64{tt.most - 1, tt.most} {
				due, _ := g.slots.pacer.due(now, (&layeredDB{layers: int32(layers), bytes: 100 * mib}).Metrics())
				require.Equal(t, layers == tt.most, due, "with %d sublevels", layers)
			}
		})
	}
}

func TestSparesStayInTheGoHeapOnlyWithinTheMemtableBudget(t *testing.T) {
	fill(t, openStore(t, newTestEngineOn(t, newMem()), "/store"), 64)
	require.Equal(t, pebbleutil.InHeap, (&Engine{opts: EngineOptions{MemtableBudget: 1 << 40}}).keepsSpares())
	require.False(t, (&Engine{opts: EngineOptions{MemtableBudget: 1 << 10}}).keepsSpares())
}
