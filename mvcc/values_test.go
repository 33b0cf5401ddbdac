package mvcc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// largeValue returns an incompressible value of 10 KB.
func largeValue(seed uint64) string { return noise(testRand(seed), 10_000) }

// noise returns n incompressible bytes. It fills them in bulk, because the race detector makes a
// loop over single bytes very slow.
func noise(r *rand.Rand, n int) string {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], r.Uint64())
	b := make([]byte, n)
	_, _ = rand.NewChaCha8(seed).Read(b) // it never fails
	return string(b)
}

// putLarge writes the next version of a key with a large value, and returns it.
func putLarge(t testing.TB, s *Store, k string, version int64) string {
	rev := s.LastRevision() + 1
	e := put(k, largeValue(uint64(rev)), version)
	if version > 1 {
		e.Create = 1
	}
	apply(t, s, rev, e)
	return string(e.Value)
}

func compactAll(t testing.TB, s *Store) {
	require.NoError(t, s.current.Load().db.Compact(t.Context(), []byte{0}, []byte{rowsEnd, 0}, false))
}

func filesOf(t testing.TB, fs vfs.FS, dir, suffix string) (paths []string) {
	names, err := fs.List(dir)
	require.NoError(t, err)
	for _, n := range names {
		if strings.HasSuffix(n, suffix) {
			paths = append(paths, fs.PathJoin(dir, n))
		}
	}
	return paths
}

// Compactions do not rewrite blob files. The values in those files count toward the store's size
// and are readable in a child store after a split, and garbage collection frees their space.
func TestCompactionsDoNotRewriteLargeValues(t *testing.T) {
	const keys = 40
	mem := vfs.NewMem()
	e := newTestEngineOn(t, mem)
	s := openStore(t, e, "db")
	want := map[string]string{}
	for round := range 4 {
		for i := range keys {
			k := fmt.Sprintf("k%02d", i)
			want[k] = putLarge(t, s, k, int64(round+1))
		}
		require.NoError(t, s.Flush())
	}
	before := filesOf(t, mem, "db/data-0", valuesSuffix)
	require.NotEmpty(t, before)
	require.InDelta(t, 4*keys*10_000, s.Sizes().LiveBytes, keys*10_000)
	compactAll(t, s)
	require.ElementsMatch(t, before, filesOf(t, mem, "db/data-0", valuesSuffix))
	require.InDelta(t, 4*keys*10_000, s.Sizes().LiveBytes, keys*10_000)

	keep := keyspace.Span{Start: key("k10"), End: key("k20")}
	require.NoError(t, e.Seed("child", s, keep, s.LastRevision(), nil))
	collectAll(t, s)
	compactAll(t, s)
	eventually(t, "the room is free", func() bool { // Pebble deletes obsolete files asynchronously
		return s.Sizes().LiveBytes < keys*10_000*3/2 && len(filesOf(t, mem, "db/data-0", valuesSuffix)) < len(before)
	})
	require.Greater(t, s.Sizes().LiveBytes, int64(keys*10_000/2))

	child := openStore(t, e, "child")
	for k, v := range want {
		require.Equal(t, v, getValue(t, s, k, 0))
		if keep.Contains(key(k)) {
			require.Equal(t, v, getValue(t, child, k, 0))
		}
	}
}

// A missing or corrupt blob file is reported by Open, or by the read that needs it.
func TestCorruptBlobFilesAreReported(t *testing.T) {
	for name, damage := range map[string]func(*testing.T, vfs.FS, string){
		"gone": func(t *testing.T, fs vfs.FS, path string) { require.NoError(t, fs.Remove(path)) },
		"empty": func(t *testing.T, fs vfs.FS, path string) {
			f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
			require.NoError(t, err)
			require.NoError(t, f.Close())
		},
		"changed": func(t *testing.T, fs vfs.FS, path string) {
			f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
			require.NoError(t, err)
			_, err = f.WriteAt([]byte("something else"), 3000)
			require.NoError(t, err)
			require.NoError(t, f.Close())
		},
		"end changed": func(t *testing.T, fs vfs.FS, path string) {
			f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
			require.NoError(t, err)
			info, err := f.Stat()
			require.NoError(t, err)
			_, err = f.WriteAt([]byte("x"), info.Size()-10)
			require.NoError(t, err)
			require.NoError(t, f.Close())
		},
	} {
		t.Run(name, func(t *testing.T) {
			mem := vfs.NewMem()
			before := newTestEngineOn(t, mem)
			s := openStore(t, before, "db")
			putLarge(t, s, "a", 1)
			require.NoError(t, s.Close())
			files := filesOf(t, mem, "db/data-0", valuesSuffix)
			require.Len(t, files, 1)
			damage(t, mem, files[0])

			e, told := damageEngine(t, mem)
			s, err := e.Open("db")
			if err == nil {
				sn := s.NewSnapshot()
				_, err = sn.Get(key("a"), 0)
				sn.Close()
				require.Equal(t, "db", <-told)
			}
			require.ErrorIs(t, err, ErrCorrupt)
			require.ErrorContains(t, err, files[0])
			require.NoError(t, e.Close())
		})
	}
}

// collectAll garbage collects all history and flushes. It does not run Pebble's compactions.
func collectAll(t testing.TB, s *Store) {
	b := s.NewBatch()
	b.SetCompactRevision(s.LastRevision())
	require.NoError(t, b.Commit())
	for done := false; !done; {
		var err error
		done, err = s.Collect(t.Context(), CollectLimits{})
		require.NoError(t, err)
	}
	require.NoError(t, s.Flush())
}

// A corrupt block in a blob file must cancel the file's rewrite and mark the store as corrupt.
// Without the check, Pebble would panic when it fails to read the block.
func TestCorruptBlockCancelsBlobFileRewrite(t *testing.T) {
	usual := separation
	t.Cleanup(func() { separation = usual })
	for _, corrupt := range []string{"a", "z"} { // in the first block and in the last
		mem := vfs.NewMem()
		separation.TargetGarbageRatio = 1
		s := openStore(t, newTestEngineOn(t, mem), "db")
		values := map[string]string{"a": putLarge(t, s, "a", 1), "z": putLarge(t, s, "z", 1)}
		for i := range 50 {
			putLarge(t, s, "changes", int64(i+1))
		}
		require.NoError(t, s.Flush())
		path := filesOf(t, mem, "db/data-0", valuesSuffix)[0]
		putLarge(t, s, "changes", 51)
		collectAll(t, s)
		compactAll(t, s)
		require.NoError(t, s.Close())

		f, err := mem.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		content, err := io.ReadAll(f)
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("something else"), int64(strings.Index(string(content), values[corrupt])))
		require.NoError(t, errors.Join(err, f.Close()))

		separation = usual
		e, told := damageEngine(t, mem)
		s = openStore(t, e, "db")
		require.Equal(t, "db", <-told)
		require.ErrorContains(t, s.Damage(), path)
		require.NoError(t, e.Close())
	}
}

// A blob file that is mostly garbage is rewritten to free space. A read error during the rewrite
// marks the store as corrupt, and does not crash the process.
func TestMostlyGarbageBlobFilesAreRewritten(t *testing.T) {
	usual := separation
	t.Cleanup(func() { separation = usual })
	for _, bad := range []bool{false, true} {
		t.Run(fmt.Sprintf("damaged=%v", bad), func(t *testing.T) {
			disk := &badDisk{kind: errorfs.OpFileReadAt, in: valuesSuffix, err: syscall.EIO}
			e, told := damageEngine(t, errorfs.Wrap(vfs.NewMem(), disk))
			separation.TargetGarbageRatio = 1
			s := openStore(t, e, "db")
			want := putLarge(t, s, "stays", 1)
			for i := range 50 {
				putLarge(t, s, "changes", int64(i+1))
			}
			require.NoError(t, s.Flush())
			putLarge(t, s, "changes", 51)
			collectAll(t, s)
			compactAll(t, s)
			require.NoError(t, s.Close())

			separation = usual
			disk.on.Store(bad)
			s = openStore(t, e, "db")
			if bad {
				require.Equal(t, "db", <-told)
				disk.on.Store(false)
				// Retry the read. The corruption is reported while Pebble is still opening the
				// file, and a read that waits for the same open attempt gets that attempt's error.
				eventually(t, "the file can be read", func() bool {
					sn := s.NewSnapshot()
					defer sn.Close()
					_, err := sn.Get(key("stays"), 0)
					return err == nil
				})
			} else {
				eventually(t, "room is free", func() bool { return s.current.Load().db.Metrics().BlobFiles.LiveSize < 50_000 })
			}
			require.Equal(t, want, getValue(t, s, "stays", 0))
			require.NoError(t, e.Close())
		})
	}
}

func TestLargeStoresAllowMoreBlobFiles(t *testing.T) {
	s := openStore(t, newTestEngine(t), "store")
	require.Equal(t, minValueFiles, s.separation(10<<20).MaxBlobReferenceDepth)
	require.Equal(t, 1024, s.separation(1<<30).MaxBlobReferenceDepth)
}
