package mvcc

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// leasedStore returns a snapshot of a store with the keys k00 to k39. Odd keys have lease 7, and
// k10 is deleted.
func leasedStore(t *testing.T) *Snapshot {
	s := openStore(t, newTestEngine(t), t.TempDir())
	var puts []*Effect
	for i := range int64(40) {
		e := put(fmt.Sprintf("k%02d", i), "v", 1)
		e.Lease = i % 2 * 7
		puts = append(puts, e)
	}
	apply(t, s, 2, puts...)
	apply(t, s, 3, del("k10"))
	sn := s.NewSnapshot()
	t.Cleanup(sn.Close)
	return sn
}

func TestBulkDeleteExpandsToOneTombstonePerLiveKey(t *testing.T) {
	sn, span := leasedStore(t), keyspace.Span{Start: key("k09"), End: key("k13")}
	for lease, want := range map[int64][]Effect{
		0: {{Key: key("k09"), Tombstone: true, Detach: 7}, {Key: key("k11"), Tombstone: true, Detach: 7}, *del("k12")},
		7: {{Key: key("k09"), Tombstone: true, Detach: 7}, {Key: key("k11"), Tombstone: true, Detach: 7}},
	} {
		size := int64(len(want)) * BulkDeleteSize(key("k00"))
		e, err := sn.PlanBulkDelete(t.Context(), span, lease, new(size))
		require.NoError(t, err)
		got, exact, err := sn.Expand(nil, &e)
		require.NoError(t, err)
		require.True(t, exact)
		require.Equal(t, want, got)

		_, err = sn.PlanBulkDelete(t.Context(), span, lease, new(size-1))
		require.ErrorIs(t, err, ErrBulkDeleteTooLarge)

		// If a diverged replica has more keys than the plan counted, Expand must return only the
		// planned number of tombstones.
		e.Bulk.Count--
		got, exact, err = sn.Expand(nil, &e)
		require.NoError(t, err)
		require.False(t, exact)
		require.Equal(t, want[:len(want)-1], got)
	}
}

func TestDeletesRoundTripThroughBulkDeletes(t *testing.T) {
	sn := leasedStore(t)
	for name, c := range map[string]struct {
		deletes func(i int64) bool
		effects int
	}{
		"range":      {func(i int64) bool { return true }, 1},
		"two ranges": {func(i int64) bool { return i != 20 }, 2},
		"lease":      {func(i int64) bool { return i%2 == 1 }, 1},
		"scattered":  {func(i int64) bool { return i%4 == 0 }, 10},
	} {
		var want []Effect
		var subs []int64
		for i := range int64(40) {
			if i != 10 && c.deletes(i) {
				want = append(want, Effect{Key: key(fmt.Sprintf("k%02d", i)), Tombstone: true, Detach: i % 2 * 7})
				subs = append(subs, int64(len(subs))+3)
			}
		}
		condensed, firstSubs, err := sn.Condense(t.Context(), want, subs)
		require.NoError(t, err)
		require.Len(t, condensed, c.effects, name)
		var got []Effect
		for i, e := range condensed {
			require.Equal(t, subs[len(got)], firstSubs[i], name)
			if e.Bulk == nil {
				got = append(got, e)
				continue
			}
			got, _, err = sn.Expand(got, &e)
			require.NoError(t, err)
		}
		require.Equal(t, want, got, name)
	}
}
