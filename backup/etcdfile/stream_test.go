package etcdfile

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/authpb"
)

// testSource is a Source with one row for each value size in sizes, and with leases whose IDs count
// up from 1.
type testSource struct {
	sizes  []int
	leases int
}

func testRow(i, size int) (rev, kv []byte) {
	return AppendRevision(nil, Revision{Main: int64(i + 2), Tombstone: size == 0}), bytes.Repeat([]byte{byte(i)}, size)
}

func (s *testSource) Rows(_ context.Context, add func(rev, kv []byte) error) error {
	for i, size := range s.sizes {
		if err := add(testRow(i, size)); err != nil {
			return err
		}
	}
	return nil
}

func (s *testSource) RowSizes(ctx context.Context, add func(rev []byte, size int) error) error {
	return s.Rows(ctx, func(rev, kv []byte) error { return add(rev, len(kv)) })
}

func (s *testSource) Leases(_ context.Context, add func(Lease) error) error {
	for i := range s.leases {
		if err := add(Lease{ID: int64(i + 1), TTL: 60}); err != nil {
			return err
		}
	}
	return nil
}

func streamed(t *testing.T, source Source, c *Contents) []byte {
	s, err := NewStream(t.Context(), source, c)
	require.NoError(t, err)
	var out bytes.Buffer
	require.NoError(t, s.WriteTo(t.Context(), &out))
	require.EqualValues(t, s.Size(), out.Len())
	return out.Bytes()
}

func openBolt(t *testing.T, database []byte) *bolt.DB {
	path := filepath.Join(t.TempDir(), "db")
	require.NoError(t, os.WriteFile(path, database, 0o600))
	db, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: true, NoGrowSync: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	checkBolt(t, db)
	return db
}

func checkBolt(t *testing.T, db *bolt.DB) {
	require.NoError(t, db.View(func(tx *bolt.Tx) error {
		for err := range tx.Check() {
			t.Error(err)
		}
		return nil
	}))
}

// TestStreamedSnapshotMatchesWriterAndIsReadableByBolt streams rows of mixed sizes, compares the
// bytes with a Writer's, and looks up every row with bbolt.
func TestStreamedSnapshotMatchesWriterAndIsReadableByBolt(t *testing.T) {
	for seed := range int64(8) {
		random := rand.New(rand.NewSource(seed))
		source := &testSource{leases: random.Intn(400)}
		for range random.Intn(800) {
			source.sizes = append(source.sizes, random.Intn([]int{1, 100, 2000, 5000, 20000}[random.Intn(5)]))
		}
		database := streamed(t, source, sample())

		w, err := Create(filepath.Join(t.TempDir(), "db"))
		require.NoError(t, err)
		require.NoError(t, source.Rows(t.Context(), w.Row))
		require.NoError(t, source.Leases(t.Context(), w.Lease))
		require.NoError(t, source.Leases(t.Context(), w.Lease), "a repeated lease replaces the first")
		require.NoError(t, w.Finish(sample()))
		var written bytes.Buffer
		require.NoError(t, w.WriteTo(t.Context(), &written))
		require.NoError(t, w.Close())
		require.True(t, bytes.Equal(written.Bytes(), database), "seed %d", seed)

		require.NoError(t, openBolt(t, database).View(func(tx *bolt.Tx) error {
			rows := tx.Bucket([]byte(BucketKey))
			require.Equal(t, len(source.sizes), rows.Stats().KeyN)
			require.Equal(t, source.leases, tx.Bucket([]byte(BucketLease)).Stats().KeyN)
			for i, size := range source.sizes {
				rev, want := testRow(i, size)
				key, value := rows.Cursor().Seek(rev)
				require.True(t, bytes.Equal(rev, key) && bytes.Equal(want, value), "seed %d, row %d", seed, i)
			}
			return nil
		}))
	}
}

// TestBoltCanDeleteRowsFromSnapshotsWithAnyBTreeShape checks that bbolt can delete rows from the
// B+trees that this package writes, as etcd's compaction does. bbolt panics if it deletes below a
// branch that has only one child. The test covers trees of up to five levels, with every possible
// number of elements in the last node of each level. Long keys make the trees deep.
func TestBoltCanDeleteRowsFromSnapshotsWithAnyBTreeShape(t *testing.T) {
	for count := range 70 {
		c := &Contents{}
		for i := range count {
			c.Auth.Users = append(c.Auth.Users, &authpb.User{Name: fmt.Appendf(nil, "%03d%s", i, strings.Repeat("u", 1300))})
		}
		db := openBolt(t, streamed(t, &testSource{}, c))
		for left := count; left > 0; left = max(left-3, 0) {
			require.NoError(t, db.Update(func(tx *bolt.Tx) error {
				users := tx.Bucket([]byte(BucketAuthUsers))
				require.Equal(t, left, users.Stats().KeyN)
				for _, u := range c.Auth.Users[max(left-3, 0):left] {
					require.NotNil(t, users.Get(u.Name))
					require.NoError(t, users.Delete(u.Name))
				}
				return nil
			}))
		}
		checkBolt(t, db)
	}
}

func TestStreamFailsIfRowsChangeAfterSizeIsComputed(t *testing.T) {
	source := &testSource{sizes: []int{10}}
	s, err := NewStream(t.Context(), source, sample())
	require.NoError(t, err)
	source.sizes[0] = 2 * pageSize
	require.ErrorContains(t, s.WriteTo(t.Context(), io.Discard), "changed while it was sent")
}

func TestStreamRejectsKeysThatBoltRejects(t *testing.T) {
	for _, length := range []int{0, bolt.MaxKeySize + 1} {
		c := &Contents{Auth: Auth{Users: []*authpb.User{{Name: bytes.Repeat([]byte("u"), length)}}}}
		_, err := NewStream(t.Context(), &testSource{}, c)
		require.Error(t, err, "a name of %d bytes", length)
	}
}
