package mvcc

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// reportedDisk is the real file system, which supports hard links, but reports a fake amount of
// free space.
type reportedDisk struct {
	vfs.FS
	free, total atomic.Uint64
}

func (d *reportedDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.free.Load(), TotalBytes: d.total.Load()}, nil
}

// splitStore is a test fixture: a store of large values that was split one or more times. parts
// holds the resulting stores, and spans their key ranges.
type splitStore struct {
	dataset
	disk  *reportedDisk
	parts []*Store
	spans []keyspace.Span
	now   time.Time
}

const splitStoreBytes = 4 * minSharedBytes

func newSplitStore(t *testing.T) *splitStore {
	s := &splitStore{dataset: dataset{splitStoreBytes / 20_000, 20_000}, disk: &reportedDisk{FS: vfs.Default}, now: time.Now()}
	s.disk.free.Store(16 * splitStoreBytes)
	dir := t.TempDir() // before the engine, so that it is removed after the engine is closed
	s.parts = []*Store{openStore(t, newTestEngineOn(t, s.disk), dir+"/store")}
	s.spans = []keyspace.Span{keyspace.All()}
	// Pebble may divide a large flush by key range, depending on the timing of compactions. Small
	// flushes make every blob file span all keys, so that all stores of a split share it.
	s.writeInParts(t, s.parts[0], 2*splitStoreBytes/tableBytes)
	s.splitFirst(t, s.keys/2)
	return s
}

// splitFirst splits the first of the stores at the key with the given index.
func (s *splitStore) splitFirst(t *testing.T, at int) {
	parent, right := s.parts[0], keyspace.Span{Start: key(s.key(at)), End: s.spans[0].End}
	dir := parent.dir + s.key(at)
	require.NoError(t, parent.engine.Seed(dir, parent, right, parent.LastRevision(), nil))
	b := parent.NewBatch()
	b.DropSpan(right)
	require.NoError(t, b.Commit())
	s.spans[0].End = right.Start
	s.parts, s.spans = append(s.parts, openStore(t, parent.engine, dir)), append(s.spans, right)
	s.settle(t)
}

// settle runs a few minutes' worth of background maintenance on all stores.
func (s *splitStore) settle(t *testing.T) {
	for range 4 {
		s.now = s.now.Add(time.Minute)
		for _, part := range s.parts {
			finishCollecting(t, part)
			part.reclaimIfDue(t.Context(), s.now)
		}
	}
}

// check compares the sizes that the stores report, and the disk usage of their blob files, with the
// expected size. It also checks whether the stores still share the files.
func (s *splitStore) check(t *testing.T, want int64, shared bool) {
	t.Helper()
	var reported, unique, linked int64
	var seen []os.FileInfo
	for i, part := range s.parts {
		reported += part.SizesWithin(s.spans[i], false).DiskBytes
		paths, err := filepath.Glob(part.dir + "/*/*" + valuesSuffix)
		require.NoError(t, err)
	files:
		for _, path := range paths {
			info, err := os.Stat(path)
			require.NoError(t, err)
			for _, other := range seen {
				if os.SameFile(info, other) {
					linked += info.Size()
					continue files
				}
			}
			seen, unique = append(seen, info), unique+info.Size()
		}
	}
	require.InEpsilon(t, want, reported, 0.15, "reported size")
	require.InEpsilon(t, want, unique, 0.15, "size of the files")
	if shared {
		require.Greater(t, linked, want*9/10, "size of the shared files")
	} else {
		require.Less(t, linked, want/10, "size of the shared files")
	}
}

func TestSplitCopiesNoLargeValues(t *testing.T) {
	s := newSplitStore(t)
	s.check(t, splitStoreBytes, true)
	s.splitFirst(t, s.keys/3)
	s.check(t, splitStoreBytes, true)

	for i, part := range s.parts {
		require.NoError(t, part.Close())
		s.parts[i] = openStore(t, part.engine, part.dir)
	}
	s.check(t, splitStoreBytes, true)
	s.settle(t)
	s.check(t, splitStoreBytes, true)
}

// Pebble can ask for the policy after Close has detached the database from its store.
func TestClosingStoreDoesNotRewriteSharedBlobFiles(t *testing.T) {
	for _, part := range newSplitStore(t).parts {
		require.NoError(t, part.Close())
		require.EqualValues(t, 1, part.separation(0).TargetGarbageRatio)
	}
}

// After a split, each store has as many blob files as the original store had, so its limit on blob
// files must not shrink.
func TestSplitKeepsTheLimitOnBlobFiles(t *testing.T) {
	s := newSplitStore(t)
	s.splitFirst(t, s.keys/4)
	for _, part := range s.parts {
		require.InEpsilon(t, splitStoreBytes, part.current.Load().slots.valueBytes.Load(), 0.1)
		require.NoError(t, part.Close())
		reopened := openStore(t, part.engine, part.dir)
		require.InEpsilon(t, splitStoreBytes, reopened.current.Load().slots.valueBytes.Load(), 0.1, "after a restart")
	}
}

func TestSharedBlobFilesAreNotCopiedOntoAFullDisk(t *testing.T) {
	s := newSplitStore(t)
	s.disk.free.Store(splitStoreBytes / 4)
	require.NoError(t, s.parts[0].Reclaim(t.Context()))
	s.settle(t)
	s.check(t, splitStoreBytes, true)
}

func TestSharingContinuesUnlessTheCopiesFit(t *testing.T) {
	s := newSplitStore(t)
	shares := func(free uint64) bool {
		s.disk.free.Store(free)
		g := s.parts[0].current.Load()
		return g.mayShare(g.db.Metrics(), requestedEffort) != nil
	}
	s.disk.total.Store(10 * splitStoreBytes)
	require.True(t, shares(splitStoreBytes*3/4), "the copy would use the disk's reserve")
	s.disk.total.Store(0)

	require.False(t, shares(16*splitStoreBytes))
	s.splitFirst(t, s.keys/4)
	require.True(t, shares(splitStoreBytes*6/10), "no file is freed until two stores have copied")

	s.disk.free.Store(0)
	dataset{keys: s.keys / 4}.deleteMost(t, s.parts[0])
	finishCollecting(t, s.parts[0])
	s.disk.total.Store(10 * splitStoreBytes)
	require.True(t, shares(splitStoreBytes/100), "mostly garbage, but the rest does not fit")
	require.False(t, shares(splitStoreBytes/8), "mostly garbage, and the rest fits")
}

func TestSplitStoresStopSharingBlobFilesToFreeDiskSpace(t *testing.T) {
	for name, c := range map[string]struct {
		left  int64
		cause func(*testing.T, *splitStore)
	}{
		"the other half is removed": {splitStoreBytes / 2, func(t *testing.T, s *splitStore) {
			require.NoError(t, s.parts[1].Close())
			require.NoError(t, os.RemoveAll(s.parts[1].dir))
			s.parts = s.parts[:1]
		}},
		"one half is asked to reclaim its space": {splitStoreBytes, func(t *testing.T, s *splitStore) {
			require.NoError(t, s.parts[0].Reclaim(t.Context()))
		}},
		"the history of one half is compacted": {splitStoreBytes / 2 * 6 / 5, func(t *testing.T, s *splitStore) {
			dataset{keys: s.keys / 2}.deleteMost(t, s.parts[0])
		}},
		"a third of the disk is full": {splitStoreBytes, func(_ *testing.T, s *splitStore) {
			s.disk.free.Store(2 * splitStoreBytes)
		}},
		"the disk has room for one half's copy only": {splitStoreBytes, func(_ *testing.T, s *splitStore) {
			s.disk.free.Store(splitStoreBytes * 3 / 4)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSplitStore(t)
			want := getValue(t, s.parts[0], s.key(5), 0)
			c.cause(t, s)
			s.settle(t)
			s.check(t, c.left, false)
			require.Equal(t, want, getValue(t, s.parts[0], s.key(5), 0))
		})
	}
}

func TestSharedBlobFilesWithTooMuchGarbageCountAsWasteful(t *testing.T) {
	clean, dirty := blobCharges{shared: 1000, live: 950}, blobCharges{shared: 1000, live: 700}
	require.False(t, blobCharges{shared: 10, live: 6}.wasteful(clean), "split more often than the others")
	require.True(t, blobCharges{shared: 10, live: 6}.wasteful(dirty))
	require.False(t, blobCharges{shared: 10, live: 9}.wasteful(dirty), "the garbage is in other stores")
	require.True(t, blobCharges{private: 40, shared: 10, live: 10}.wasteful(clean), "mostly garbage")
}
