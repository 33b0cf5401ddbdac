package mvcc

import (
	"context"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// indexOf returns the events in a store's revision index.
func indexOf(t *testing.T, s *Store) (events []string) {
	sn := s.NewSnapshot()
	defer sn.Close()
	_, err := sn.Events(t.Context(), keyspace.All(), 1, 1<<40, 0, func(rev, _ int64, kv *mvccpb.KeyValue, _ bool) bool {
		events = append(events, fmt.Sprintf("%d %s", rev, kv.Key[1:]))
		return true
	})
	require.NoError(t, err)
	return events
}

// split creates a store with n keys and drops every second key. It returns the events that should
// remain.
func split(t *testing.T, e *Engine, n int) (s *Store, events []string) {
	e.renewAfter = 10
	s = openStore(t, e, "1")
	b := s.NewBatch()
	for i := range n {
		k := fmt.Sprintf("%c%05d", 'a'+i%2, i)
		b.Put(int64(i+2), 0, put(k, "v", 1))
		if i%2 == 1 {
			events = append(events, fmt.Sprintf("%d %s", i+2, k))
		}
	}
	require.NoError(t, b.Commit())
	require.NoError(t, s.Flush())
	b = s.NewBatch()
	b.DropSpan(keyspace.Span{Start: key("a"), End: key("b")})
	require.NoError(t, b.Commit())
	return s, events
}

// After a split, the cleanup of the revision index rewrites the index instead of deleting each
// entry, and keeps the entries of concurrent puts.
func TestRevisionIndexIsRewrittenAfterSplit(t *testing.T) {
	s, want := split(t, newTestEngine(t), 20_000)
	g, renewed := s.current.Load(), false
	for i, done := 0, false; !done; i++ {
		rev := s.LastRevision() + 1
		apply(t, s, rev, put("c", fmt.Sprint(i), 1))
		want = append(want, fmt.Sprintf("%d c", rev))
		var err error
		done, err = s.Collect(t.Context(), CollectLimits{Deletes: 100})
		require.NoError(t, err)
		renewed = renewed || g.sweepPass.renewal != nil
		require.Equal(t, want, indexOf(t, s))
	}
	require.True(t, renewed)
	_, index := countStoredRows(t, s)
	require.Len(t, want, index)
	names, err := s.engine.fs.List("1")
	require.NoError(t, err)
	require.NotContains(t, names, g.name+ingestSuffix)
}

// If only a small fraction of the revision index entries belong to a dropped span, the cleanup
// deletes them individually.
func TestRevisionIndexIsNotRewrittenIfFewEntriesAreObsolete(t *testing.T) {
	s := openStore(t, newTestEngine(t), "1")
	s.engine.renewAfter = 10
	b := s.NewBatch()
	for i := range int64(20_000) {
		b.Put(i+2, 0, put(fmt.Sprintf("%d%05d", min(i%20, 1), i), "v", 1))
	}
	require.NoError(t, b.Commit())
	b = s.NewBatch()
	b.DropSpan(keyspace.Span{Start: key("0"), End: key("1")})
	require.NoError(t, b.Commit())
	for done := false; !done; {
		var err error
		done, err = s.Collect(t.Context(), CollectLimits{Deletes: 100})
		require.NoError(t, err)
		require.Nil(t, s.current.Load().sweepPass.renewal)
	}
	_, index := countStoredRows(t, s)
	require.Equal(t, 19_000, index)
}

// A rewrite of the index that is interrupted by cancellation or Close starts over and loses no
// entries.
func TestInterruptedIndexRewriteRestartsAndLosesNoEntries(t *testing.T) {
	e := newTestEngine(t)
	s, want := split(t, e, 20_000)
	renewing := func() {
		t.Helper()
		for s.current.Load().sweepPass.renewal == nil {
			_, err := s.Collect(t.Context(), CollectLimits{Deletes: 100})
			require.NoError(t, err)
		}
		_, err := s.Collect(t.Context(), CollectLimits{Rows: 64})
		require.NoError(t, err)
		require.NotEmpty(t, s.current.Load().sweepPass.renewal.tables.paths)
	}
	renewing()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := s.Collect(ctx, CollectLimits{})
	require.ErrorIs(t, err, context.Canceled)
	require.Nil(t, s.current.Load().sweepPass.renewal)
	renewing()
	require.NoError(t, s.Close())
	s = openStore(t, e, "1")
	renewing()
	for done := false; !done; {
		done, err = s.Collect(t.Context(), CollectLimits{})
		require.NoError(t, err)
	}
	require.Equal(t, want, indexOf(t, s))
	_, index := countStoredRows(t, s)
	require.Len(t, want, index)
}

// TestIndexCleanupSurvivesACrash crashes at every write of the revision index cleanup that follows
// an unflushed DropSpan. The store must be in the state before or after the drop, with an index
// entry for every key.
func TestIndexCleanupSurvivesACrash(t *testing.T) {
	const n = 200
	eachCrash(t, func(e *Engine) {
		s, _ := split(t, e, n)
		require.EqualValues(t, n+1, s.LastRevision())
	}, func(e *Engine) {
		s := e.stores()[0]
		for done := false; !done; {
			var err error
			done, err = s.Collect(context.Background(), CollectLimits{Rows: 3, Deletes: 3})
			require.NoError(t, err)
		}
		require.NoError(t, s.Flush())
	}, func(t *testing.T, left *vfs.MemFS) {
		s := openStore(t, newTestEngineOn(t, left), "1")
		keys := list(t, s, keyspace.All(), RangeOptions{})
		require.Contains(t, []int{n, n / 2}, len(keys))
		require.Len(t, indexOf(t, s), len(keys))
	})
}
