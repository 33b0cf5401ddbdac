package mvcc

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// dataset is about 2 MB of incompressible values of one size.
type dataset struct{ keys, valueBytes int }

const datasetBytes = 2_000_000

var datasets = map[string]dataset{"large values": {200, 10_000}, "small values": {2000, 1000}}

func (d dataset) key(i int) string { return fmt.Sprintf("k%05d", i) }

// write stores the keys in random order, so that every file has keys from the whole key range.
func (d dataset) write(t *testing.T, s *Store) { d.writeInParts(t, s, 2) }

// writeInParts is like write, and flushes after each of the parts.
func (d dataset) writeInParts(t *testing.T, s *Store, parts int) {
	r := testRand(1)
	for n, i := range r.Perm(d.keys) {
		apply(t, s, s.LastRevision()+1, put(d.key(i), noise(r, d.valueBytes), 1))
		if (n+1)%(d.keys/parts+1) == 0 {
			require.NoError(t, s.Flush())
		}
	}
	require.NoError(t, s.Flush())
}

// deleteMost deletes four of five keys, and compacts the history.
func (d dataset) deleteMost(t *testing.T, s *Store) {
	var effects []*Effect
	for i := range d.keys {
		if i%5 != 0 {
			effects = append(effects, del(d.key(i)))
		}
	}
	apply(t, s, s.LastRevision()+1, effects...)
	b := s.NewBatch()
	b.SetCompactRevision(s.LastRevision())
	require.NoError(t, b.Commit())
}

func finishCollecting(t *testing.T, s *Store) {
	for done := false; !done; {
		var err error
		done, err = s.Collect(t.Context(), CollectLimits{})
		require.NoError(t, err)
	}
}

// visit runs the background check for reclaimable disk space twice. The first check still sees the
// recent writes, and so treats the store as busy.
func visit(t *testing.T, s *Store) {
	s.reclaimIfDue(t.Context(), time.Now())
	s.reclaimIfDue(t.Context(), time.Now())
}

func fileBytes(t *testing.T, fs vfs.FS, dir string) (size int64) {
	for _, path := range filesOf(t, fs, dir+"/"+firstGeneration, "") {
		if info, err := fs.Stat(path); err == nil {
			size += info.Size()
		}
	}
	return size
}

func TestSpaceOfCompactedHistoryIsReclaimed(t *testing.T) {
	ways := map[string]func(*testing.T, *Store) *Store{
		"on request": func(t *testing.T, s *Store) *Store {
			require.NoError(t, s.Reclaim(t.Context()))
			return s
		},
		"after the caller gave up": func(t *testing.T, s *Store) *Store {
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			require.ErrorIs(t, s.Reclaim(ctx), context.Canceled)
			finishCollecting(t, s)
			s.reclaimIfDue(t.Context(), time.Now())
			return s
		},
		"in an idle store": func(t *testing.T, s *Store) *Store {
			visit(t, s)
			finishCollecting(t, s)
			visit(t, s)
			return s
		},
		"after a restart": func(t *testing.T, s *Store) *Store {
			finishCollecting(t, s)
			require.NoError(t, s.Close())
			s = openStore(t, s.engine, "db")
			visit(t, s)
			return s
		},
	}
	for name, d := range datasets {
		for way, reclaim := range ways {
			t.Run(name+" "+way, func(t *testing.T) {
				mem := vfs.NewMem()
				s := openStore(t, newTestEngineOn(t, mem), "db")
				d.write(t, s)
				visit(t, s)
				want := getValue(t, s, d.key(5), 0)
				d.deleteMost(t, s)
				s = reclaim(t, s)
				require.InEpsilon(t, datasetBytes/5, s.Sizes().LiveBytes, 0.15)
				require.InEpsilon(t, datasetBytes/5, s.Sizes().DiskBytes, 0.4)
				require.InEpsilon(t, datasetBytes/5, fileBytes(t, mem, "db"), 0.4)
				require.Equal(t, want, getValue(t, s, d.key(5), 0))
			})
		}
	}
}

// The quota check may call Reclaim at any time, so Reclaim must not write if there is no garbage.
func TestReclaimWithoutGarbageWritesNothing(t *testing.T) {
	s := openStore(t, newTestEngine(t), "db")
	apply(t, s, 2, put("k", strings.Repeat("v", 100_000), 1))
	before := s.Sizes()
	require.NoError(t, s.Reclaim(t.Context()))
	require.Equal(t, before, s.Sizes())
}

func TestLargeStoreWithLittleGarbageIsNotCompacted(t *testing.T) {
	var m pebble.Metrics
	m.Levels[6].TablesSize, m.Keys.TombstoneCount = 1<<30, 100
	require.False(t, requestedEffort.worthCompacting(&m, 100, 100<<10))
	require.True(t, requestedEffort.worthCompacting(&m, 100, 100<<20), "a few large values")
	require.False(t, requestedEffort.worthCompacting(&m, 100_000, 100<<20), "most of them were compacted already")
}

// TestStoreSizesCountEachRowOnceDuringSplit checks the sizes that the parent and the child report
// after every step of a split.
func TestStoreSizesCountEachRowOnceDuringSplit(t *testing.T) {
	for name, d := range datasets {
		t.Run(name, func(t *testing.T) {
			mem := vfs.NewMem()
			e := newTestEngineOn(t, mem)
			parent := openStore(t, e, "parent")
			d.write(t, parent)
			whole := parent.Sizes().LiveBytes
			at := key(d.key(d.keys / 4))
			left, right := keyspace.Span{Start: keyspace.Min(), End: at}, keyspace.Span{Start: at, End: keyspace.Max()}
			require.NoError(t, e.Seed("child", parent, right, parent.LastRevision(), nil))
			child := openStore(t, e, "child")
			check := func(step string, splitting bool) {
				require.InEpsilon(t, whole/4, parent.SizesWithin(left, splitting).LiveBytes, 0.1, step)
				require.InEpsilon(t, whole/4*3, child.SizesWithin(right, false).LiveBytes, 0.1, step)
			}
			check("seeded", true)
			finishCollecting(t, child)
			check("the child has swept its index", true)
			require.NoError(t, child.Close())
			child = openStore(t, e, "child")
			check("the child was restarted", true)
			visit(t, child)
			check("the child has reclaimed its space", true)
			b := parent.NewBatch()
			b.DropSpan(right)
			require.NoError(t, b.Commit())
			check("dropped", false)
			finishCollecting(t, parent)
			visit(t, parent)
			check("reclaimed", false)
			require.InEpsilon(t, whole, fileBytes(t, mem, "parent")+fileBytes(t, mem, "child"), 0.2)
		})
	}
}

// After a split, large values must be copied into new blob files. Otherwise each split would double
// the number of blob files.
func TestLargeValuesAreRewrittenIntoFewerBlobFilesAfterSplit(t *testing.T) {
	t.Run("right after the split", func(t *testing.T) { testSplitRegroups(t, false) })
	t.Run("after an ordinary compaction", func(t *testing.T) { testSplitRegroups(t, true) })
}

func testSplitRegroups(t *testing.T, compactFirst bool) {
	const flushes = 2 * regroupedValueFiles
	e := newTestEngine(t)
	parent := openStore(t, e, "parent")
	want := map[string]string{}
	for i := range flushes {
		for _, half := range []string{"a", "z"} {
			want[fmt.Sprint(half, i)] = putLarge(t, parent, fmt.Sprint(half, i), 1)
		}
		require.NoError(t, parent.Flush())
	}
	right := keyspace.Span{Start: key("m"), End: keyspace.Max()}
	require.NoError(t, e.Seed("child", parent, right, parent.LastRevision(), nil))
	b := parent.NewBatch()
	b.DropSpan(right)
	require.NoError(t, b.Commit())
	for half, s := range map[string]*Store{"a": parent, "z": openStore(t, e, "child")} {
		finishCollecting(t, s)
		if compactFirst {
			require.NoError(t, s.current.Load().compactTables(t.Context(), false))
		}
		visit(t, s)
		require.Less(t, s.current.Load().db.Metrics().BlobFiles.LiveCount, uint64(flushes/4), half)
		for i := range flushes {
			require.Equal(t, want[fmt.Sprint(half, i)], getValue(t, s, fmt.Sprint(half, i), 0))
		}
	}
}

// During a merge, the rows that the left store has copied from the right store count only toward
// the right store's size.
func TestStoreSizeExcludesRowsCopiedForPendingMerge(t *testing.T) {
	for name, d := range map[string]dataset{"few rows": {200, 10_000}, "more rows than are measured": {3000, 1000}} {
		t.Run(name, func(t *testing.T) {
			s := openStore(t, newTestEngine(t), "left")
			d.write(t, s)
			before := s.Sizes().LiveBytes
			own, other := keyspace.Span{Start: keyspace.Min(), End: key("x")}, keyspace.Span{Start: key("x"), End: keyspace.Max()}
			b := s.NewBatch()
			b.Stage(other, 1)
			for i := range int64(2000) {
				v := &Version{Key: key(fmt.Sprint("x", i)), Value: []byte(largeValue(uint64(i))[:1000])}
				v.Revision, v.Create, v.Version = s.LastRevision()+1+i, 1, 1
				b.StageVersion(v, true, 0)
			}
			require.NoError(t, b.Commit())
			require.InEpsilon(t, before, s.SizesWithin(own, false).LiveBytes, 0.05)
			require.NoError(t, s.Flush())
			require.InEpsilon(t, before, s.SizesWithin(own, false).LiveBytes, 0.05)
		})
	}
}

// SizesWithin must be cheap, because a member requests the sizes of all stores every second.
func TestRepeatedSizeQueryDoesNotRescanLargeKeyRange(t *testing.T) {
	s := openStore(t, newTestEngine(t), "store")
	d := dataset{3000, 1000}
	d.write(t, s)
	size := func() (bytes, blocks int64) {
		reads := func() int64 { m := s.engine.cache.Metrics(); return m.Hits + m.Misses }
		before := reads()
		bytes = s.SizesWithin(keyspace.All(), true).LiveBytes
		return bytes, reads() - before
	}
	first, scanned := size()
	second, estimated := size()
	require.Equal(t, first, second)
	require.Less(t, estimated, scanned/4)

	d.deleteMost(t, s)
	finishCollecting(t, s)
	left, _ := size()
	require.Less(t, left, first/2, "the remaining rows are measured again")
}

func TestDiskBytesIncludesBlobFilesAfterRestart(t *testing.T) {
	e := newTestEngine(t)
	s := openStore(t, e, "db")
	datasets["large values"].write(t, s)
	require.NoError(t, s.Close())
	require.InEpsilon(t, datasetBytes, openStore(t, e, "db").Sizes().DiskBytes, 0.05)
}

// statHook runs a function before the first Stat of a blob file.
type statHook struct {
	vfs.FS
	once   sync.Once
	before func()
}

func (h *statHook) Stat(name string) (vfs.FileInfo, error) {
	if strings.HasSuffix(name, valuesSuffix) {
		h.once.Do(h.before)
	}
	return h.FS.Stat(name)
}

// Pebble starts compacting as soon as it is open, so a blob file may be deleted while the store
// checks its files.
func TestBlobFileDeletedDuringCheckIsNotCorruption(t *testing.T) {
	mem, d := vfs.NewMem(), datasets["large values"]
	s := openStore(t, newTestEngineOn(t, mem), "db")
	d.write(t, s)
	d.deleteMost(t, s)
	slow := &statHook{FS: mem, before: func() { require.NoError(t, s.Reclaim(t.Context())) }}
	require.NoError(t, checkValues(slow, "db/"+firstGeneration, s.current.Load().db))
}

func TestBlobFileRewritesPauseAfterARewriteFreesNoSpace(t *testing.T) {
	var s Store
	s.rewrites.ended(pebble.BlobFileRewriteInfo{Input: pebble.BlobFileInfo{ValueSize: 9}, Output: pebble.BlobFileInfo{ValueSize: 5}})
	require.Less(t, s.separation(0).TargetGarbageRatio, 1.0)
	s.rewrites.ended(pebble.BlobFileRewriteInfo{Input: pebble.BlobFileInfo{ValueSize: 5}, Output: pebble.BlobFileInfo{ValueSize: 5}})
	require.Equal(t, 1.0, s.separation(0).TargetGarbageRatio)
}

func TestKeySamplingReportsUncompressedSizes(t *testing.T) {
	s := openStore(t, newTestEngine(t), "db")
	apply(t, s, 2, put("hello", "old", 1))
	apply(t, s, 3, &Effect{Key: key("hello"), Value: []byte("world"), Create: 2, Version: 2, Lease: 7})
	sn := s.NewSnapshot()
	defer sn.Close()
	var live, old int64
	_, err := sn.Survey(t.Context(), keyspace.Users(), 100, 1<<20, func(s *Surveyed, _ float64) { live, old = s.LiveBytes, s.OldBytes })
	require.NoError(t, err)
	require.EqualValues(t, len("helloworld"), live)
	require.EqualValues(t, len("helloold"), old)
}

// Pebble panics if it starts a manual compaction that was canceled while it waited for a slot.
func TestCancelingReclaimBeforeItsCompactionStartsDoesNotPanic(t *testing.T) {
	for _, closes := range []bool{false, true} {
		t.Run(fmt.Sprint("the store closes: ", closes), func(t *testing.T) {
			e, d := newTestEngine(t), datasets["large values"]
			s := openStore(t, e, "db")
			d.write(t, s)
			// Create some garbage, but too little for Pebble to start a compaction by itself.
			compactAll(t, s)
			apply(t, s, s.LastRevision()+1, put(d.key(0), "small", 2))
			b := s.NewBatch()
			b.SetCompactRevision(s.LastRevision())
			require.NoError(t, b.Commit())
			occupy := func(n int) {
				e.scheduler.mu.Lock()
				defer e.scheduler.mu.Unlock()
				e.scheduler.mu.running += n
				e.scheduler.wake()
			}
			occupy(e.scheduler.limit)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			result := make(chan error)
			go func() { result <- s.Reclaim(ctx) }()
			db := s.current.Load().db
			eventually(t, "the manual compaction waits", func() bool { return db.GetAllowedWithoutPermission() > 1 })
			eventually(t, "it was picked", func() bool { waits, _ := db.GetWaitingCompaction(); return waits })
			if closes {
				require.NoError(t, s.Close())
				require.ErrorIs(t, <-result, ErrClosed)
				return
			}
			cancel()
			require.ErrorIs(t, <-result, context.Canceled)
			occupy(-e.scheduler.limit)
			eventually(t, "the work continues", func() bool { return s.current.Load().garbage.examined.Load() })
		})
	}
}
