package mvcc

import (
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"
)

func TestDummyTombstoneThatForcesCompactionDeletesNoData(t *testing.T) {
	s := openStore(t, newTestEngine(t), "db")
	g, want := s.current.Load(), map[string]string{}
	for _, k := range []string{"k", "k\x00", "l"} {
		want[k] = putLarge(t, s, k, 1)
		require.NoError(t, g.db.Delete(unusedRowBefore(appendVersionKey(nil, key(k), s.LastRevision())), pebble.NoSync))
	}
	require.NoError(t, g.db.Delete(unusedRowBefore(metaKey), pebble.NoSync))
	check := func() {
		for k, value := range want {
			require.Equal(t, value, getValue(t, s, k, 0))
		}
	}
	check()
	require.NoError(t, s.Flush())
	check()
	require.NoError(t, g.compactTables(t.Context(), false))
	check()
}
