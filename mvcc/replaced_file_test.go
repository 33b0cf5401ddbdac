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

// The blocks of another store's file have valid checksums. They must not be served as data.
func TestFileOverwrittenWithForeignFileWhileOpenIsCorruption(t *testing.T) {
	for suffix, valueBytes := range map[string]int{tableSuffix: 100, valuesSuffix: separatedBytes} {
		t.Run(suffix, func(t *testing.T) {
			e, told := damageEngine(t, vfs.Default)
			defer func() { require.NoError(t, e.Close()) }()
			fill := func(letter string, keys int) (s *Store, file string) {
				s = openStore(t, e, t.TempDir())
				b := s.NewBatch()
				for i := range keys {
					b.Put(int64(i+1), 0, put(fmt.Sprintf("k%04d", i), strings.Repeat(letter, valueBytes), 1))
				}
				b.SetAppliedIndex(1)
				require.NoError(t, b.Commit())
				require.NoError(t, s.Flush())
				files, err := filepath.Glob(filepath.Join(s.dir, firstGeneration, "*"+suffix))
				require.NoError(t, err)
				require.Len(t, files, 1)
				return s, files[0]
			}
			s, file := fill("a", 1000)
			other, otherFile := fill("b", 2000)
			foreign, err := os.ReadFile(otherFile)
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(file, foreign, 0o600))

			sn := s.NewSnapshot()
			defer sn.Close()
			_, err = sn.Hash(t.Context(), keyspace.Span{Start: key("k0500"), End: key("k0501")}, 0)
			require.ErrorIs(t, err, ErrCorrupt)
			require.Equal(t, s.dir, <-told)
			require.ErrorContains(t, s.Damage(), file)
			require.NoError(t, other.Damage())
		})
	}
}
