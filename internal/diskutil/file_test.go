package diskutil

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWriteFileReplacesContent(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "f")
	require.NoError(t, WriteAtomically(path, []byte("one, and longer")))
	require.NoError(t, os.WriteFile(path+".tmp", []byte("left by a crash"), 0o600))
	require.NoError(t, WriteAtomically(path, []byte("two")))
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, "two", string(got))
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, entries, 1, "nothing is left behind")
}

func TestWriteFileFailsIfDirectoryIsMissing(t *testing.T) {
	require.Error(t, WriteAtomically(filepath.Join(t.TempDir(), "missing", "f"), nil))
}
