package diskfs

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

func TestReadsOfOverwrittenTableFail(t *testing.T) {
	content := []byte("table")
	for origin, create := range map[string]func(t *testing.T, f *Inventory, path string){
		"written": func(t *testing.T, f *Inventory, path string) {
			file, err := f.Create(path, vfs.WriteCategoryUnspecified)
			require.NoError(t, err)
			_, err = file.Write(content)
			require.NoError(t, errors.Join(err, file.Close()))
		},
		"ingested": func(t *testing.T, f *Inventory, path string) {
			require.NoError(t, errors.Join(os.WriteFile(path+".tmp", content, 0o600), f.Link(path+".tmp", path)))
		},
		"from an earlier run": func(t *testing.T, f *Inventory, path string) {
			require.NoError(t, os.WriteFile(path, content, 0o600))
			lock, err := f.Lock(path + ".lock")
			require.NoError(t, err)
			require.NoError(t, lock.Close())
		},
	} {
		t.Run(origin, func(t *testing.T) {
			dir := t.TempDir()
			f, path := NewInventory(vfs.Default, []string{dir}, ".sst"), filepath.Join(dir, "000001.sst")
			create(t, f, path)
			openedBefore, err := f.Open(path)
			require.NoError(t, err)
			_, err = openedBefore.ReadAt(make([]byte, 2), 0)
			require.NoError(t, err)

			require.NoError(t, os.WriteFile(path, []byte("another table"), 0o600))
			openedAfter, err := f.Open(path)
			require.NoError(t, err)
			for _, file := range []vfs.File{openedBefore, openedAfter} {
				_, err = file.ReadAt(make([]byte, 2), 0)
				require.ErrorIs(t, err, pebble.ErrCorruption)
				require.NoError(t, file.Close())
			}
		})
	}
}
