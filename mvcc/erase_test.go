package mvcc

import (
	"bytes"
	"fmt"
	"io"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// filesWith lists the files of the stores that contain a part of an incompressible value.
func filesWith(t *testing.T, fs vfs.FS, value string, stores ...*Store) (paths []string) {
	for _, s := range stores {
		for _, path := range filesOf(t, fs, s.dir+"/"+firstGeneration, "") {
			f, err := fs.Open(path)
			if err != nil {
				continue // a compaction has deleted the file
			}
			data, err := io.ReadAll(f)
			require.NoError(t, err)
			require.NoError(t, f.Close())
			if bytes.Contains(data, []byte(value[20:60])) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

func discard(t *testing.T, s *Store, name string) {
	apply(t, s, s.LastRevision()+1, del(name))
	b := s.NewBatch()
	b.SetCompactRevision(s.LastRevision())
	require.NoError(t, b.Commit())
}

func TestEraseRemovesDeletedValueFromAllFiles(t *testing.T) {
	// Each case discards a key and returns all stores. The first one holds the lower keys.
	cases := map[string]func(t *testing.T, s *Store, name string) []*Store{
		"deleted": func(t *testing.T, s *Store, name string) []*Store {
			discard(t, s, name)
			return []*Store{s}
		},
		"collected before a restart": func(t *testing.T, s *Store, name string) []*Store {
			discard(t, s, name)
			finishCollecting(t, s)
			require.NoError(t, s.Close())
			return []*Store{openStore(t, s.engine, s.dir)}
		},
		"compacted during a backup": func(t *testing.T, s *Store, name string) []*Store {
			pin, err := s.NewPin()
			require.NoError(t, err)
			defer pin.Close()
			discard(t, s, name)
			require.ErrorContains(t, s.Erase(t.Context()), "backup")
			return []*Store{s}
		},
		"split off": func(t *testing.T, s *Store, name string) []*Store {
			right := keyspace.Span{Start: key(name), End: keyspace.Max()}
			require.NoError(t, s.engine.Seed("child", s, right, s.LastRevision(), nil))
			b := s.NewBatch()
			b.DropSpan(right)
			require.NoError(t, b.Commit())
			child := openStore(t, s.engine, "child")
			discard(t, child, name)
			return []*Store{s, child}
		},
	}
	for _, d := range []dataset{{2000, 100}, {500, 3200}} {
		for name, prepare := range cases {
			t.Run(fmt.Sprint(d.valueBytes, " bytes ", name), func(t *testing.T) {
				mem := vfs.NewMem()
				s := openStore(t, newTestEngineOn(t, mem), "db")
				d.write(t, s)
				compactAll(t, s)
				leaked := d.key(d.keys - 2)
				hash := func(s *Store) uint32 {
					sn := s.NewSnapshot()
					defer sn.Close()
					sum, err := sn.StateHash(t.Context(), keyspace.Span{Start: keyspace.Min(), End: key(leaked)}, 0)
					require.NoError(t, err)
					return sum
				}
				secret, others := getValue(t, s, leaked, 0), hash(s)
				require.NotEmpty(t, filesWith(t, mem, secret, s))
				stores := prepare(t, s, leaked)
				for _, s := range stores {
					require.NoError(t, s.Erase(t.Context()))
				}
				require.Empty(t, filesWith(t, mem, secret, stores...))
				require.Equal(t, others, hash(stores[0]))
			})
		}
	}
}

func TestEraseWaitsForReadsOfReplacedFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem := vfs.NewMem()
		s := openStore(t, newTestEngineOn(t, mem), "db")
		putLarge(t, s, "stays", 1)
		secret := putLarge(t, s, "secret", 1)
		require.NoError(t, s.Flush())
		read, err := s.current.Load().db.NewIter(nil)
		require.NoError(t, err)
		discard(t, s, "secret")
		err = s.Erase(t.Context())
		require.NotEmpty(t, filesWith(t, mem, secret, s))
		require.NoError(t, read.Close())
		require.ErrorContains(t, err, "still uses a replaced file")

		require.NoError(t, s.Erase(t.Context()))
		require.Empty(t, filesWith(t, mem, secret, s))
	})
}

func TestEraseFailsWithoutEnoughFreeDiskSpace(t *testing.T) {
	full := &reportedDisk{FS: vfs.NewMem()}
	full.total.Store(1 << 30)
	s := openStore(t, newTestEngineOn(t, full), "db")
	require.ErrorContains(t, s.Erase(t.Context()), "free disk space")
}
