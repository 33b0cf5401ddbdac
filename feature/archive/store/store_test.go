package store_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/feature/archive/storetest"
)

func TestDirectoryStoreKeepsFilesAndFailsIfRootIsMissing(t *testing.T) {
	root := filepath.Join(t.TempDir(), "store")
	_, err := store.Open(t.Context(), backuptarget.Target{Directory: root})
	require.ErrorContains(t, err, "create it, or mount")
	require.NoError(t, os.WriteFile(root, nil, 0o600))
	_, err = store.Open(t.Context(), backuptarget.Target{Directory: root})
	require.ErrorContains(t, err, "is not a directory")
	require.NoError(t, os.Remove(root))
	require.NoError(t, os.Mkdir(root, 0o700))
	s, err := store.Open(t.Context(), backuptarget.Target{Directory: root})
	require.NoError(t, err)
	storetest.Check(t, s)

	// Simulate a member that was killed while it was writing a file.
	part := filepath.Join(root, "a-1", "log", ".part-123")
	require.NoError(t, os.WriteFile(part, []byte("half"), 0o600))
	require.NoError(t, s.Clean(t.Context(), time.Now().Add(-time.Hour)))
	require.FileExists(t, part, "it may still be written")
	require.NoError(t, s.Clean(t.Context(), time.Now().Add(time.Hour)))
	require.NoFileExists(t, part)

	// If the volume is unmounted, Put must fail instead of recreating the backup directory on the
	// underlying disk.
	require.NoError(t, os.RemoveAll(root))
	require.ErrorContains(t, s.Put(t.Context(), "a-1/log/1", bytes.NewReader(nil), 0), "no longer exists")
	require.NoDirExists(t, root)
	require.Error(t, s.List(t.Context(), "", func(store.File) error { return nil }))

	// Other file system errors are returned unchanged.
	require.NoError(t, os.Symlink(root, root))
	require.ErrorContains(t, s.Put(t.Context(), "a-1/log/1", bytes.NewReader(nil), 0), "too many levels of symbolic links")
}

func TestDirectoryStoreFollowsSymlinks(t *testing.T) {
	disk, link := t.TempDir(), filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(disk, link))
	require.NoError(t, os.Symlink(t.TempDir(), filepath.Join(disk, "a-2")))
	require.NoError(t, os.Symlink("nowhere", filepath.Join(disk, "broken")))
	s, err := store.Open(t.Context(), backuptarget.Target{Directory: link})
	require.NoError(t, err)
	storetest.Check(t, s)
}
