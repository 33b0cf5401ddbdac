package mvcc

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// versionRows returns the number of key versions that are stored in the database, including
// tombstones.
func versionRows(t *testing.T, s *Store) (n int) {
	sn := s.NewSnapshot()
	defer sn.Close()
	all := keyspace.All()
	it, err := sn.rows(scanOptions(appendPrefix(nil, all.Start), appendPrefix(nil, all.End)))
	require.NoError(t, err)
	for valid := it.First(); valid; valid = it.Next() {
		n++
	}
	require.NoError(t, it.Close())
	return n
}

func TestIncrementalGarbageCollectionLeavesOneVersionPerLiveKey(t *testing.T) {
	const keys = 4096
	for _, c := range []struct {
		name string
		// apart is the distance between the updated keys. times is the number of updates per key.
		apart, times int
	}{
		{name: "all keys", apart: 1, times: 1},
		{name: "few keys, far apart", apart: 512, times: 3},
		{name: "one key, more often than a step deletes", apart: keys, times: 2 * defaultCollectDeletes},
	} {
		t.Run(c.name, func(t *testing.T) {
			e, err := NewEngine(EngineOptions{FS: vfs.NewMem(), NoBackground: true})
			require.NoError(t, err)
			s := openStore(t, e, "s")
			fill(t, s, keys)
			b := s.NewBatch()
			rev := s.LastRevision()
			for i := range c.times {
				for k := 0; k < keys; k += c.apart {
					rev++
					b.Put(rev, 0, &Effect{Key: key(benchKey(k)), Create: 1, Version: int64(i + 2)})
				}
			}
			// A deleted key must stay invisible after every step of garbage collection.
			rev++
			b.Put(rev, 0, &Effect{Key: key(benchKey(0)), Tombstone: true})
			b.SetCompactRevision(rev + 1)
			require.NoError(t, b.Commit())

			for done := false; !done; {
				done, err = s.Collect(t.Context(), CollectLimits{})
				require.NoError(t, err)
				sn := s.NewSnapshot()
				kv, err := sn.Get(key(benchKey(0)), 0)
				require.NoError(t, err)
				require.Nil(t, kv)
				sn.Close()
			}
			require.Equal(t, keys-1, versionRows(t, s))
			require.Equal(t, s.CompactRevision(), s.CollectedRevision())
			require.False(t, s.hasGCGroup())
			require.NoError(t, e.Close())
		})
	}
}
