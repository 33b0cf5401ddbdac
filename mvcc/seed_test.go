package mvcc

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// A child store that Seed creates inherits its parent's revision index. The entries for keys
// outside the child's span must never be visible, even if the child is split again before they are
// cleaned up. Garbage collection eventually removes them.
func TestRepeatedlySplitStoreReturnsOnlyEventsOfItsOwnKeys(t *testing.T) {
	e := newTestEngine(t)
	parent := openStore(t, e, "1")
	for rev := int64(2); rev < 102; rev++ {
		apply(t, parent, rev, put(fmt.Sprintf("%c%02d", 'a'+rev%5, rev), "v", 1))
	}
	events := func(s *Store) (keys []string) {
		sn := s.NewSnapshot()
		defer sn.Close()
		_, err := sn.Events(context.Background(), keyspace.All(), 1, 1000, 0, func(_, _ int64, kv *mvccpb.KeyValue, _ bool) bool {
			keys = append(keys, string(kv.Key[1:]))
			return true
		})
		require.NoError(t, err)
		return keys
	}
	only := func(s *Store, letters string, more ...string) {
		t.Helper()
		var want []string
		for rev := 2; rev < 102; rev++ {
			for _, l := range letters {
				if l == rune('a'+rev%5) {
					want = append(want, fmt.Sprintf("%c%02d", l, rev))
				}
			}
		}
		require.Equal(t, append(want, more...), events(s))
	}
	require.NoError(t, e.Seed("2", parent, keyspace.Span{Start: key("b"), End: key("e")}, parent.LastRevision(), nil))
	child := openStore(t, e, "2")
	only(child, "bcd")
	apply(t, child, 500, put("c", "mine", 1))
	only(child, "bcd", "c")
	require.NoError(t, e.Seed("3", child, keyspace.Span{Start: key("c"), End: key("d")}, child.LastRevision(), nil))
	grandchild := openStore(t, e, "3")
	only(grandchild, "c", "c")
	_, index := countStoredRows(t, grandchild)
	require.Greater(t, index, 100, "nothing was swept yet")
	for _, s := range []*Store{child, grandchild} {
		for done := false; !done; {
			var err error
			done, err = s.Collect(context.Background(), CollectLimits{Rows: 3, Deletes: 3})
			require.NoError(t, err)
		}
		versions, index := countStoredRows(t, s)
		require.Equal(t, versions, index)
		require.Len(t, events(s), index)
	}
	only(child, "bcd", "c")
	only(grandchild, "c", "c")
}

// Open returns the store that OpenAhead has opened. If no Open follows, Forget or Engine.Close
// closes the store.
func TestOpenReusesStoreOpenedInBackground(t *testing.T) {
	e := newTestEngine(t)
	e.OpenAhead("1")
	e.OpenAhead("1")
	s := openStore(t, e, "1")
	apply(t, s, 2, put("a", "1", 1))
	require.Len(t, e.stores(), 1)
	require.NoError(t, s.Close())
	openStore(t, e, "1")
	require.Len(t, e.stores(), 1)

	e.OpenAhead("2")
	require.NoError(t, e.Forget("2"))
	require.Len(t, e.stores(), 1)
	require.NoError(t, e.Forget("2"))
	openStore(t, e, "2")
	// If OpenAhead fails, here because the store is in use, Open returns the error.
	e.OpenAhead("1")
	_, err := e.Open("1")
	require.Error(t, err)
	e.OpenAhead("3")
	require.NoError(t, e.Close())
	require.Empty(t, e.stores())
	e.OpenAhead("4")
	require.NoError(t, e.Forget("4"))
	require.Empty(t, e.stores())
}

// The pause of compactions during a split is brief, and cannot be repeated immediately.
func TestSplitPausesCompactionsBrieflyAndNotTwiceInARow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCompactionSlots(2)
		defer c.close()
		f := &fakeDB{allowed: 2, slots: c.forDB(), started: make(chan float64, 1)}
		f.slots.Register(1, f)
		defer f.slots.Unregister()
		f.waiting = 1
		c.rest()
		ok, _ := f.slots.TrySchedule()
		require.False(t, ok)
		c.rest()
		<-f.started
		c.rest()
		ok, _ = f.slots.TrySchedule()
		require.True(t, ok, "compaction has to keep up")
	})
}

// Seed opens its store under a temporary name with syncs deferred, and leaves it open. Later
// flushes of that store must be durable.
func TestStoreCreatedBySplitStaysOpenAndItsFlushesAreDurable(t *testing.T) {
	disk := vfs.NewCrashableMem()
	e := newTestEngineOn(t, disk)
	parent := openStore(t, e, "1")
	for i, k := range []string{"a", "b", "c", "d"} {
		apply(t, parent, int64(i+2), put(k, "v", 1))
	}
	require.NoError(t, e.Seed("2", parent, keyspace.Span{Start: key("b"), End: key("d")}, parent.LastRevision(), nil))
	require.Len(t, e.stores(), 2)
	names, err := disk.List("")
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"1", "2"}, names)

	child := openStore(t, e, "2")
	require.Len(t, e.stores(), 2, "it is the one that was open")
	apply(t, child, 10, put("b2", "v", 1))
	require.NoError(t, child.Flush())
	check := func(e *Engine) { require.Len(t, list(t, openStore(t, e, "2"), keyspace.All(), RangeOptions{}), 3) }
	check(newTestEngineOn(t, disk.CrashClone(vfs.CrashCloneCfg{})))
	require.NoError(t, child.Close())
	check(e)
}
