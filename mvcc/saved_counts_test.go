package mvcc

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// fillCounted puts keys 0 to n-1 at the store's next revision, and splits the counter buckets.
func fillCounted(t *testing.T, s *Store, n int) {
	b := s.NewBatch()
	rev := s.LastRevision() + 1
	for i := range n {
		b.Put(rev, int64(i), &Effect{Key: numberKey(i), Version: 1})
	}
	require.NoError(t, b.Commit())
	refine(t, s)
}

// refine brings the key counters up to date, as the background loop does: it counts the uncounted
// buckets and splits the oversized ones.
func refine(t *testing.T, s *Store) {
	for more := true; more; {
		var err error
		more, err = s.refineCounters(t.Context())
		require.NoError(t, err)
	}
}

// requireCountsLoaded checks that a newly opened store loads complete and correct counts without a
// scan.
func requireCountsLoaded(t *testing.T, s *Store, want int64) {
	t.Helper()
	sn := s.NewSnapshot()
	defer sn.Close()
	require.NoError(t, sn.loadCounts(t.Context()))
	n, exact := sn.g.counters.total()
	require.True(t, exact, "the store does not know how many keys it has")
	require.Equal(t, want, n)
	for _, span := range []keyspace.Span{keyspace.All(), {Start: numberKey(777), End: numberKey(9999)}} {
		scanned, err := sn.countRows(t.Context(), span, 0)
		require.NoError(t, err)
		n, err := sn.Count(t.Context(), span, 0)
		require.NoError(t, err)
		require.Equal(t, scanned, n, "%v", span)
	}
}

// requireUnknown checks that a store has no usable saved key counts.
func requireUnknown(t *testing.T, s *Store) {
	t.Helper()
	sn := s.NewSnapshot()
	defer sn.Close()
	k, err := sn.readCounts(t.Context())
	require.NoError(t, err)
	require.Nil(t, k)
}

func TestKeyCountsSurviveRestart(t *testing.T) {
	const keys = 20000
	e := newTestEngine(t)
	s := openStore(t, e, "s")
	fillCounted(t, s, keys)
	apply(t, s, 2, &Effect{Key: numberKey(5), Tombstone: true})
	require.NoError(t, s.Close())
	s = openStore(t, e, "s")
	requireCountsLoaded(t, s, keys-1)
	sn := s.NewSnapshot()
	require.NoError(t, sn.ScanLocal(nil, func(name, _ []byte) error { return fmt.Errorf("local record %q", name) }))

	var stream bytes.Buffer
	require.NoError(t, s.WriteSnapshot(sn, &stream, nil))
	sn.Close()
	other := openStore(t, e, "other")
	require.NoError(t, other.ReadSnapshot(&stream, nil))
	requireCountsLoaded(t, other, keys-1)

	for name, keep := range map[string]keyspace.Span{
		"left":   {Start: keyspace.Min(), End: numberKey(7000)},
		"middle": {Start: numberKey(7000), End: numberKey(12000)},
		"right":  {Start: numberKey(12000), End: keyspace.Max()},
	} {
		sn := s.NewSnapshot()
		n, err := sn.Count(t.Context(), keep, 0) // splits the buckets at the span's bounds
		sn.Close()
		require.NoError(t, err)
		require.NoError(t, e.Seed(name, s, keep, s.LastRevision(), nil))
		requireCountsLoaded(t, openStore(t, e, name), n)
	}

	b := s.NewBatch()
	b.DropSpan(keyspace.Span{Start: numberKey(0), End: numberKey(1000)})
	require.NoError(t, b.Commit())
	requireUnknown(t, s)
	refine(t, s)
	require.NoError(t, s.Close())
	requireCountsLoaded(t, openStore(t, e, "s"), keys-1000)
}

// Key counts that are saved during a bulk load have an oversized bucket. They must be saved again
// once that bucket is split, even if there are no further writes.
func TestKeyCountsAreSavedAgainAfterOversizedBucketIsSplit(t *testing.T) {
	const keys = 20000
	for _, c := range []struct {
		name    string
		orderly bool
		// cuts is the number of refineCounters steps before the record is written.
		cuts int
	}{{"stop", true, 0}, {"crash", false, 0}, {"stop in between", true, 1}, {"crash in between", false, 1}} {
		t.Run(c.name, func(t *testing.T) {
			fs := vfs.NewCrashableMem()
			e, err := NewEngine(EngineOptions{FS: fs, NoBackground: true})
			require.NoError(t, err)
			s := openStore(t, e, "s")
			b := s.NewBatch()
			for i := range keys {
				b.Put(1, int64(i), &Effect{Key: numberKey(i), Version: 1})
			}
			require.NoError(t, b.Commit())
			for range c.cuts {
				more, err := s.refineCounters(t.Context())
				require.NoError(t, err)
				require.True(t, more)
			}
			require.NoError(t, s.rememberCounts(t.Context()))
			require.False(t, s.current.Load().kept.Load().refined)
			refine(t, s)
			if !c.orderly {
				for s.needsWork() {
					s.engine.keeper.step(s)
				}
				require.NoError(t, s.Flush())
				fs = fs.CrashClone(vfs.CrashCloneCfg{})
			}
			require.NoError(t, e.Close())
			e, err = NewEngine(EngineOptions{FS: fs, NoBackground: true})
			require.NoError(t, err)
			defer func() { require.NoError(t, e.Close()) }()
			s = openStore(t, e, "s")
			requireCountsLoaded(t, s, keys)
			require.True(t, s.current.Load().kept.Load().refined)
		})
	}
}

// After a crash, the saved key counts are older than the data. The store must bring them up to
// date, or ignore them if it cannot.
func TestSavedKeyCountsAreUpdatedOrIgnoredAfterCrash(t *testing.T) {
	const keys = 20000
	for _, c := range []struct {
		name    string
		change  func(*testing.T, *Store)
		want    int64
		unknown bool
	}{
		{name: "a few changes", want: keys + 99, change: func(t *testing.T, s *Store) {
			for i := range 100 {
				apply(t, s, int64(10+i), &Effect{Key: key(fmt.Sprint("new", i)), Version: 1}, &Effect{Key: numberKey(i), Create: 1, Version: 2})
			}
			b := s.NewBatch()
			b.Put(200, 0, &Effect{Key: numberKey(7), Tombstone: true})
			b.Put(200, 1, &Effect{Key: numberKey(7), Version: 1})
			b.Put(200, 2, &Effect{Key: numberKey(7), Tombstone: true, Ended: &Put{Sub: 1, Create: 200, Version: 1}})
			require.NoError(t, b.Commit())
		}},
		{name: "more changes than keys are worth", unknown: true, change: func(t *testing.T, s *Store) {
			b := s.NewBatch()
			for i := range keys / keysPerReplayedChange * 2 {
				b.Put(10, int64(i), &Effect{Key: key(fmt.Sprint("new", i)), Version: 1})
			}
			require.NoError(t, b.Commit())
		}},
		{name: "history thrown away", unknown: true, change: func(t *testing.T, s *Store) {
			apply(t, s, 10, &Effect{Key: key("new"), Version: 1})
			apply(t, s, 11, &Effect{Key: key("new"), Create: 10, Version: 2})
			b := s.NewBatch()
			b.SetCompactRevision(11)
			require.NoError(t, b.Commit())
			for done := false; !done; {
				var err error
				done, err = s.Collect(t.Context(), CollectLimits{})
				require.NoError(t, err)
			}
		}},
		{name: "history thrown away by who keeps the counts", want: keys + 1, change: func(t *testing.T, s *Store) {
			apply(t, s, 10, &Effect{Key: key("new"), Version: 1})
			apply(t, s, 11, &Effect{Key: key("new"), Create: 10, Version: 2})
			// Compact above the last revision, as happens in an idle shard of a busy cluster.
			b := s.NewBatch()
			b.SetCompactRevision(50)
			require.NoError(t, b.Commit())
			for s.needsWork() {
				s.engine.keeper.step(s)
			}
			require.EqualValues(t, 50, s.CollectedRevision())
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			fs := vfs.NewCrashableMem()
			e, err := NewEngine(EngineOptions{FS: fs, NoBackground: true})
			require.NoError(t, err)
			s := openStore(t, e, "s")
			fillCounted(t, s, keys)
			require.NoError(t, s.rememberCounts(t.Context()))
			c.change(t, s)
			require.NoError(t, s.Flush())
			crashed := fs.CrashClone(vfs.CrashCloneCfg{})
			require.NoError(t, e.Close())
			e, err = NewEngine(EngineOptions{FS: crashed, NoBackground: true})
			require.NoError(t, err)
			defer func() { require.NoError(t, e.Close()) }()
			s = openStore(t, e, "s")
			if c.unknown {
				requireUnknown(t, s)
				return
			}
			requireCountsLoaded(t, s, c.want)
		})
	}
}

// The key counts are saved only after many changes, not with every batch.
func TestKeyCountsAreNotSavedWithEveryBatch(t *testing.T) {
	s := openStore(t, newTestEngine(t), "s")
	written := 0
	for rev := int64(1); rev <= 2*saveAfterChanges; rev++ {
		apply(t, s, rev, &Effect{Key: numberKey(int(rev)), Version: 1})
		before := s.current.Load().kept.Load()
		require.NoError(t, s.rememberCounts(t.Context()))
		if s.current.Load().kept.Load() != before {
			written++
		}
	}
	require.LessOrEqual(t, written, 3)
	require.Positive(t, written)
}

func TestSavingKeyCountsCombinesRangesIfThereAreTooMany(t *testing.T) {
	c := newCounters(meta{})
	c.mu.buckets = c.mu.buckets[:0]
	const each = 100
	for i := range 3 * maxSavedBuckets {
		b := bucket{start: fmt.Appendf(nil, "\x01%08d", i), n: each, known: true}
		if i == 0 {
			b.start = keyspace.Min()
		}
		c.mu.buckets = append(c.mu.buckets, b)
	}
	kept, ok := c.copy(0, 0)
	require.True(t, refined(kept) && ok)
	require.LessOrEqual(t, len(kept), maxSavedBuckets)
	var n int64
	for _, b := range kept {
		n += b.n
	}
	require.EqualValues(t, 3*maxSavedBuckets*each, n)
	k := &savedCounts{rev: 4, holds: 5, drops: 6, buckets: kept}
	again, ok := decodeCounts(appendCounts(nil, k))
	require.True(t, ok)
	require.Equal(t, k, again)
}
