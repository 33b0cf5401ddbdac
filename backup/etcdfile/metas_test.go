package etcdfile

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"
)

// The first page is constant, so it can be sent to a client before the file exists.
func TestFirstPageIsTheSameInEverySnapshot(t *testing.T) {
	for _, n := range []int{0, 1, 500, 3000} {
		b, err := os.ReadFile(writeSample(t, n, false))
		require.NoError(t, err)
		require.Equal(t, FirstPage(), b[:pageSize])
	}
}

// bbolt's next transaction must not overwrite the second meta page, which is the only one that
// points to the rows until that transaction commits.
func TestWritingToSnapshotWithBoltLeavesSecondMetaPageIntact(t *testing.T) {
	for _, n := range []int{1, 500, 3000} {
		path := writeSample(t, n, true)
		before, err := os.ReadFile(path)
		require.NoError(t, err)
		db, err := bolt.Open(path, 0o600, &bolt.Options{NoFreelistSync: true})
		require.NoError(t, err)
		require.NoError(t, db.Update(func(tx *bolt.Tx) error {
			return tx.Bucket([]byte(BucketMeta)).Put([]byte("more"), []byte("rows"))
		}))
		require.NoError(t, db.Close())
		after, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NotEqual(t, before[:pageSize], after[:pageSize])
		require.Equal(t, before[pageSize:2*pageSize], after[pageSize:2*pageSize])
	}
}

// A file whose second meta page is corrupt must never look like an empty store.
func TestOpenRejectsCorruptSecondMetaPage(t *testing.T) {
	path := writeSample(t, 50, true)
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	b[pageSize+pageHeaderLen+20] ^= 1
	require.NoError(t, os.WriteFile(path, b, 0o600))
	_, err = Open(path)
	require.ErrorIs(t, err, ErrCorrupt)
}
