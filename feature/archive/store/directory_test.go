package store

import (
	"io/fs"
	"syscall"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
)

func TestReadOnlyDirectoryNamesTheSettingOfTheUnit(t *testing.T) {
	d, err := openDirectory(t.TempDir())
	require.NoError(t, err)
	err = d.Put(t.Context(), "a", iotest.ErrReader(&fs.PathError{Op: "write", Path: "a", Err: syscall.EROFS}), -1)
	require.ErrorIs(t, err, syscall.EROFS)
	require.ErrorContains(t, err, "ReadWritePaths=")
}
