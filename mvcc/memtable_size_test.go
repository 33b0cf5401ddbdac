package mvcc

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// crowdedStores opens stores with the smallest memtables, as on a member with many tenants. The
// reserve suffices for one large memtable.
func crowdedStores(t *testing.T) (e *Engine, first, second *Store) {
	e = newTestEngineOn(t, newMem())
	e.opts.MemtableBudget = 1 << 20
	first, second = openStore(t, e, "/first"), openStore(t, e, "/second")
	e.opts.MemtableBudget = reserveDivisor * (memtableBytes - minMemtableBytes)
	e.keeper.start()
	return e, first, second
}

// writeFor writes a number of bytes per second to each store.
func writeFor(t *testing.T, d time.Duration, rate int, stores ...*Store) {
	value := string(make([]byte, rate/20))
	for range d / (time.Second / 20) {
		for _, s := range stores {
			apply(t, s, s.LastRevision()+1, put(fmt.Sprint(s.LastRevision()), value, 1))
		}
		timeutil.Sleep(t.Context(), time.Second/20+time.Microsecond) // never at the same time as a resize
	}
}

func limitOf(s *Store) int { return int(s.current.Load().memtableSize.limit()) }

func TestBusyStoreFlushesRarelyOnACrowdedMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, s, _ := crowdedStores(t)
		db := s.current.Load().db
		writeFor(t, 2*time.Second, busyWriteRate/2, s)
		require.Equal(t, minMemtableBytes, limitOf(s))

		writeFor(t, 2*time.Second, 2*busyWriteRate, s)
		before := db.Metrics().Flush.Count
		writeFor(t, 4*time.Second, 2*busyWriteRate, s)
		require.LessOrEqual(t, db.Metrics().Flush.Count-before, int64(4), "small memtables need 40 flushes")

		writeFor(t, 2*returnAfter, busyWriteRate/8, s)
		require.LessOrEqual(t, db.Metrics().MemTable.Size, uint64(minMemtableBytes))
		require.Zero(t, e.borrowed.Load())
	})
}

func TestBusyStoresShareALimitedReserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, first, second := crowdedStores(t)
		writeFor(t, 2*time.Second, 2*busyWriteRate, first)
		writeFor(t, 2*time.Second, 2*busyWriteRate, first, second)
		require.Equal(t, memtableBytes+minMemtableBytes, limitOf(first)+limitOf(second))

		require.NoError(t, first.Close())
		writeFor(t, 2*time.Second, 2*busyWriteRate, second)
		require.Equal(t, memtableBytes, limitOf(second))
		require.NoError(t, second.Close())
		require.Zero(t, e.borrowed.Load())
	})
}
