package storetest

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/archive/store"
)

// Check runs the conformance test that every Store implementation must pass. s must be empty.
func Check(t *testing.T, s store.Store) {
	put := func(name, content string) {
		t.Helper()
		require.NoError(t, s.Put(t.Context(), name, strings.NewReader(content), int64(len(content))), name)
	}
	list := func(prefix string) (names []string) {
		t.Helper()
		require.NoError(t, s.List(t.Context(), prefix, func(f store.File) error {
			require.EqualValues(t, len(f.Name), f.Size, f.Name)
			names = append(names, f.Name)
			return nil
		}))
		slices.Sort(names)
		return names
	}
	require.Empty(t, list(""))
	require.Empty(t, list("a-1/log/"))
	for _, name := range []string{"a-1/log/1", "a-1/log/2", "a-2/base/1", "ab-1/x"} {
		put(name, name)
	}
	put("a-1/log/1", "a-1/log/1") // again
	require.NoError(t, s.Put(t.Context(), "a-2/base/1", strings.NewReader("a-2/base/1"), -1))
	require.Equal(t, []string{"a-1/log/1", "a-1/log/2", "a-2/base/1", "ab-1/x"}, list(""))
	require.Equal(t, []string{"a-1/log/1", "a-1/log/2", "a-2/base/1"}, list("a-"))
	require.Equal(t, []string{"a-1/log/1", "a-1/log/2"}, list("a-1/log/"))
	require.Empty(t, list("b/"))

	r, err := s.Get(t.Context(), "a-2/base/1")
	require.NoError(t, err)
	content, err := io.ReadAll(r)
	require.NoError(t, err)
	require.NoError(t, r.Close())
	require.Equal(t, "a-2/base/1", string(content))
	_, err = s.Get(t.Context(), "a-2/base/2")
	require.ErrorIs(t, err, store.ErrMissing)

	require.NoError(t, s.Remove(t.Context(), "a-1/log/1"))
	require.NoError(t, s.Remove(t.Context(), "a-1/log/1"))
	require.Equal(t, []string{"a-1/log/2"}, list("a-1/"))

	broken := errors.New("the reader broke")
	require.ErrorIs(t, s.Put(t.Context(), "a-1/log/3", io.MultiReader(strings.NewReader("half"), failing{broken}), 100), broken)
	require.Error(t, s.Put(t.Context(), "a-1/log/3", io.MultiReader(strings.NewReader("half"), failing{io.ErrUnexpectedEOF}), -1))
	require.Error(t, s.Put(t.Context(), "a-1/log/3", strings.NewReader("short"), 100))
	require.Equal(t, []string{"a-1/log/2"}, list("a-1/"), "a file is there whole or not at all")
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, s.Put(ended, "a-1/log/3", strings.NewReader("x"), 1), context.Canceled)
	require.NoError(t, s.Clean(t.Context(), time.Now().Add(time.Hour)))
	require.Equal(t, []string{"a-1/log/2"}, list("a-1/"), "what is whole stays")
	for _, name := range []string{"", "..", "../x", "/x", "a/../../x", "a//b"} {
		require.Error(t, s.Put(t.Context(), name, strings.NewReader("x"), 1), name)
	}
}

type failing struct{ err error }

func (f failing) Read([]byte) (int, error) { return 0, f.err }
