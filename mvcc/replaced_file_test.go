package mvcc

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// The blocks of another store's file have valid checksums. They must not be served as data, or be
// passed on to another store.
func TestFileOverwrittenWithForeignFileWhileOpenIsCorruption(t *testing.T) {
	span := keyspace.Span{Start: key("k0500"), End: key("k0501")}
	uses := map[string]func(*testing.T, *Store){
		"read": func(t *testing.T, s *Store) {
			sn := s.NewSnapshot()
			defer sn.Close()
			_, err := sn.Hash(t.Context(), span, 0)
			require.ErrorIs(t, err, ErrCorrupt)
		},
		"copy": func(t *testing.T, s *Store) { require.Nil(t, s.Copies().Checkpoint()) },
		"split": func(t *testing.T, s *Store) {
			require.ErrorIs(t, s.engine.Seed(s.dir+"-child", s, span, s.LastRevision(), nil), ErrCorrupt)
		},
	}
	for suffix, valueBytes := range map[string]int{tableSuffix: 100, valuesSuffix: separatedBytes} {
		for name, use := range uses {
			t.Run(name+suffix, func(t *testing.T) {
				e, _ := damageEngine(t, vfs.Default)
				defer func() { require.NoError(t, e.Close()) }()
				s, file := storeWithOneFile(t, e, suffix, 1000, strings.Repeat("a", valueBytes))
				other, otherFile := storeWithOneFile(t, e, suffix, 2000, strings.Repeat("b", valueBytes))
				foreign, err := os.ReadFile(otherFile)
				require.NoError(t, err)
				require.NoError(t, os.WriteFile(file, foreign, 0o600))

				use(t, s)
				require.ErrorContains(t, s.Damage(), file)
				require.NoError(t, other.Damage())
			})
		}
	}
}

// storeWithOneFile returns a flushed store, and the path of its only file with the suffix.
func storeWithOneFile(t *testing.T, e *Engine, suffix string, keys int, value string) (*Store, string) {
	s := openStore(t, e, filepath.Join(t.TempDir(), "store"))
	b := s.NewBatch()
	for i := range keys {
		b.Put(int64(i+1), 0, put(fmt.Sprintf("k%04d", i), value, 1))
	}
	b.SetAppliedIndex(1)
	require.NoError(t, b.Commit())
	require.NoError(t, s.Flush())
	files := filesOf(t, vfs.Default, filepath.Join(s.dir, firstGeneration), suffix)
	require.Len(t, files, 1)
	return s, files[0]
}
