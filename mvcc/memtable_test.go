package mvcc

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/disk/pebblemem"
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
		return int(e.memtableBytesOf(e.fs.PathJoin(s.dir, s.current.Load().name)))
	}
	e.opts.MemtableBudget = 6 << 20
	require.Equal(t, minMemtableBytes, size(small))
	require.Equal(t, largeValueMemtableBytes, size(large))
	e.opts.MemtableBudget = 5 << 20
	require.Equal(t, minMemtableBytes, size(large), "the budget is too small for a third store")
}

func TestSparesStayInTheGoHeapOnlyWithinTheMemtableBudget(t *testing.T) {
	fill(t, openStore(t, newTestEngineOn(t, newMem()), "/store"), 64)
	require.Equal(t, pebblemem.InHeap, (&Engine{opts: EngineOptions{MemtableBudget: 1 << 40}}).keepsSpares())
	require.False(t, (&Engine{opts: EngineOptions{MemtableBudget: 1 << 10}}).keepsSpares())
}
