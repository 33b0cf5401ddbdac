package mvcc

import (
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"
)

func TestOnlyStoresOfMostlyLargeValuesGetLargeTables(t *testing.T) {
	e, random := newTestEngineOn(t, newMem()), rand.NewChaCha8([32]byte{})
	s := openStore(t, e, "/store")
	addAndReopen := func(count, size int) int64 {
		for range count {
			value, revision := make([]byte, size), max(s.LastRevision(), 1)+1
			_, _ = random.Read(value)
			apply(t, s, revision, &Effect{Key: key(benchKey(int(revision))), Value: value, Version: 1})
		}
		require.NoError(t, s.Flush())
		require.NoError(t, s.Close())
		s = openStore(t, e, "/store")
		return s.current.Load().layout.deepTableBytes()
	}
	require.EqualValues(t, tableBytes, addAndReopen(1, 100<<10), "one value says little about the store")
	require.EqualValues(t, largeValueTableBytes, addAndReopen(90, 100<<10))
	require.EqualValues(t, tableBytes, addAndReopen(2000, 1<<10))
}

func TestSimilarLargeValuesAreCompressedTogether(t *testing.T) {
	s := openStore(t, newTestEngineOn(t, newMem()), "db")
	value, b := noise(testRand(1), 12_000), s.NewBatch()
	for i := range 100 {
		b.Put(1, int64(i), put(benchKey(i), value, 1))
	}
	require.NoError(t, b.Commit())
	require.NoError(t, s.Flush())
	blobs := s.current.Load().db.Metrics().BlobFiles
	require.Less(t, blobs.LiveSize, blobs.ValueSize/4)
}

func TestValuesAreRegroupedOnlyIfThatIsSafeForTheDisk(t *testing.T) {
	disk := &reportedDisk{FS: newMem()}
	g := openStore(t, newTestEngineOn(t, disk), "db").current.Load()
	var m pebble.Metrics
	b := &m.BlobFiles
	b.LiveCount, b.LiveSize, b.ValueSize, b.ReferencedValueSize = 1000, 1<<30, 5<<30, 5<<30
	m.Levels[6].EstimatedReferencesSize = b.LiveSize
	disk.free.Store(10 << 30)
	require.False(t, g.shouldRegroup(&m), "small blocks")
	g.layout = largeValues
	require.True(t, g.shouldRegroup(&m))
	disk.free.Store(1 << 30)
	require.False(t, g.shouldRegroup(&m), "no space for a second copy")
}

// A store that is opened empty next to many others has small memtables, and so many blob files.
func TestSmallMemtablesKeepValuesInLargeBlocks(t *testing.T) {
	e := newTestEngineOn(t, newMem())
	e.opts.MemtableBudget = 4 * minMemtableBytes
	s := openStore(t, e, "db")
	e.opts.MemtableBudget = DefaultMemtableBudget
	g, value := s.current.Load(), noise(testRand(1), 12_000)
	const perFlush = minMemtableBytes * 3 / 4 / 12_000
	const keys = (minValueFiles + 32) * perFlush
	for i := range keys {
		apply(t, s, int64(i+2), put(benchKey(i*7919%keys), value, 1))
		if (i+1)%perFlush == 0 {
			require.NoError(t, s.Flush())
		}
	}
	require.NoError(t, g.compactTables(t.Context(), false))
	blobs := g.db.Metrics().BlobFiles
	t.Logf("%d files, %d of %d bytes", blobs.LiveCount, blobs.LiveSize, blobs.ValueSize)
	require.Less(t, blobs.LiveSize, blobs.ValueSize/4)
}
