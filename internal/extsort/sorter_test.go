package extsort

import (
	"bytes"
	"context"
	"io"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

type pair struct{ k, v []byte }

// fullOnce is a disk that is full for one run, after the given number of runs.
type fullOnce struct{ after int }

func (f *fullOnce) Allow(int64) error {
	if f.after--; f.after == -1 {
		return io.ErrShortWrite
	}
	return nil
}

// TestSortMatchesInMemorySort compares a sorter whose buffer holds only a few rows with a stable
// in-memory sort.
func TestSortMatchesInMemorySort(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		dir, err := os.MkdirTemp(t.TempDir(), "sort")
		require.NoError(rt, err)
		s := New(Options{Dir: dir, Bytes: rapid.IntRange(1, 400).Draw(rt, "bytes"), MergeBytes: rapid.SampledFrom([]int{1, 3 * minBuffer}).Draw(rt, "merge")})
		if rapid.Bool().Draw(rt, "full") {
			s.opts.Space, s.opts.MemoryFallback = &fullOnce{rapid.IntRange(0, 5).Draw(rt, "after")}, true
		}
		var want []pair
		for i := range rapid.IntRange(0, 120).Draw(rt, "rows") {
			key := rapid.SliceOfN(rapid.ByteRange('a', 'c'), 0, 3).Draw(rt, "key")
			value := bytes.Repeat([]byte{byte(i)}, rapid.SampledFrom([]int{0, 1, 2, 3, 4, minCompressed - 1, minCompressed}).Draw(rt, "length"))
			want = append(want, pair{key, value})
			require.NoError(rt, s.Add(key, value))
		}
		slices.SortStableFunc(want, func(a, b pair) int { return bytes.Compare(a.k, b.k) })
		i := 0
		require.NoError(rt, s.SortSizes(context.Background(), func(k []byte, size int) error {
			if i >= len(want) || !bytes.Equal(k, want[i].k) || size != len(want[i].v) {
				rt.Fatalf("row %d is %q with %d bytes", i, k, size)
			}
			i++
			return nil
		}))
		require.Equal(rt, len(want), i)
		i = 0
		require.NoError(rt, s.Sort(context.Background(), func(k, v []byte) error {
			if i >= len(want) || !bytes.Equal(k, want[i].k) || !bytes.Equal(v, want[i].v) {
				rt.Fatalf("row %d is %q %x", i, k, v)
			}
			i++
			return nil
		}))
		require.Equal(rt, len(want), i)
		require.NoError(rt, s.Close())
		left, err := os.ReadDir(dir)
		require.NoError(rt, err)
		require.Empty(rt, left)
	})
}

func TestSortStopsWhenContextIsCanceled(t *testing.T) {
	s := New(Options{Dir: t.TempDir()})
	require.NoError(t, s.Add([]byte("a"), nil))
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	require.ErrorIs(t, s.Sort(ctx, func(_, _ []byte) error { return nil }), context.Canceled)
	require.NoError(t, s.Close())
}

// A row that is larger than the sorter's buffer is written as a sorted run of its own.
func TestSortHandlesRowLargerThanBuffer(t *testing.T) {
	s := New(Options{Dir: t.TempDir(), Bytes: 64})
	large := bytes.Repeat([]byte("x"), 1<<20)
	require.NoError(t, s.Add([]byte("b"), large))
	require.NoError(t, s.Add([]byte("a"), []byte("small")))
	var got []int
	require.NoError(t, s.Sort(context.Background(), func(_, v []byte) error {
		got = append(got, len(v))
		return nil
	}))
	require.Equal(t, []int{5, 1 << 20}, got)
	require.NoError(t, s.Close())
}

type freeSpace int64

func (free freeSpace) Allow(bytes int64) error {
	if bytes > int64(free) {
		return io.ErrShortWrite
	}
	return nil
}

func TestSortCompressesOnlyIfSpaceIsLimited(t *testing.T) {
	value := bytes.Repeat([]byte("x"), 1<<20)
	for free, compressed := range map[freeSpace]bool{2 << 20: true, 1 << 30: false} {
		s := New(Options{Dir: t.TempDir(), Bytes: 64, Space: free})
		require.NoError(t, s.Add([]byte("a"), value))
		require.NoError(t, s.Sort(t.Context(), func(_, got []byte) error {
			require.Equal(t, value, got)
			return nil
		}))
		require.Equal(t, compressed, s.runs[0].end < 1<<10)
		require.NoError(t, s.Close())
	}
}

func TestSortFailsIfTemporaryFileIsTruncated(t *testing.T) {
	s := New(Options{Dir: t.TempDir(), Bytes: 100})
	for i := range 6 {
		require.NoError(t, s.Add([]byte{byte(i)}, []byte("value")))
	}
	discard := func(_, _ []byte) error { return nil }
	require.NoError(t, s.Sort(t.Context(), discard))
	for size := s.runs[len(s.runs)-1].end - 1; size >= 0; size-- {
		require.NoError(t, s.file.Truncate(size))
		require.ErrorIs(t, s.Sort(t.Context(), discard), io.ErrUnexpectedEOF, "size %d", size)
	}
	require.NoError(t, s.Close())
}

// Sorted runs are written to disk in the background. A write error must reach the caller, and no
// later call may succeed.
func TestFailedBackgroundWriteIsReturnedByAddAndSort(t *testing.T) {
	s := New(Options{Dir: t.TempDir() + "/missing", Bytes: 100})
	require.NoError(t, s.Add([]byte("a"), nil))
	require.NoError(t, s.Add([]byte("b"), nil))
	require.ErrorIs(t, s.Add([]byte("c"), nil), os.ErrNotExist)
	require.ErrorIs(t, s.Sort(t.Context(), func(_, _ []byte) error { return nil }), os.ErrNotExist)
	require.NoError(t, s.Close())
}

func TestSortFallsBackToMemoryWithoutTemporaryDirectory(t *testing.T) {
	s := New(Options{Dir: t.TempDir() + "/missing", Bytes: 100, MemoryFallback: true})
	for _, key := range []byte("dbca") {
		require.NoError(t, s.Add([]byte{key}, nil))
	}
	var got []byte
	require.NoError(t, s.Sort(t.Context(), func(key, _ []byte) error {
		got = append(got, key...)
		return nil
	}))
	require.Equal(t, "abcd", string(got))
	require.NoError(t, s.Close())
}
