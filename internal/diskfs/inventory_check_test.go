package diskfs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func open(t *testing.T, dir string) (*Inventory, *pebble.DB) {
	f := NewInventory(vfs.Default, []string{dir + "/"}, ".log", ".sst")
	db, err := pebble.Open(dir, &pebble.Options{FS: f, MaxManifestFileSize: 1})
	require.NoError(t, err)
	return f, db
}

func TestDeletedMovedAndReplacedFilesAreDetected(t *testing.T) {
	move := func(path string) error { return os.Rename(path, path+".1") }
	for _, x := range []struct {
		name, pattern, want string
		do                  func(string) error
	}{
		{"directory deleted", "", "deleted", os.RemoveAll},
		{"directory moved", "", "moved", move},
		{"directory replaced", "", "replaced", func(p string) error { return errors.Join(move(p), os.CopyFS(p, os.DirFS(p+".1"))) }},
		{"log deleted", "*.log", ".log was deleted", os.Remove},
		{"log truncated", "*.log", ".log was truncated", func(p string) error { return os.Truncate(p, 0) }},
		{"table of an earlier run", "*.sst", ".sst was deleted", os.Remove},
		{"manifest", "MANIFEST-*", "MANIFEST", os.Remove},
		{"marker", "marker.manifest.*", "marker", os.Remove},
		{"unneeded file", "OPTIONS-*", "no file", os.Remove},
	} {
		t.Run(x.name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "db")
			_, db := open(t, dir)
			require.NoError(t, errors.Join(db.Set([]byte("a"), nil, nil), db.Flush(), db.Close()))
			f := NewInventory(vfs.Default, []string{dir}, ".log", ".sst")
			db, err := pebble.Open(dir, &pebble.Options{FS: f, DisableTableStats: true, DisableAutomaticCompactions: true})
			require.NoError(t, err)
			defer db.Close()
			require.NoError(t, db.Set([]byte("b"), nil, nil))
			db.TestOnlyWaitForCleaning()
			require.Empty(t, f.Check())
			paths, err := filepath.Glob(filepath.Join(dir, x.pattern))
			require.NoError(t, err)
			require.NotEmpty(t, paths)
			for _, path := range paths {
				require.NoError(t, x.do(path))
			}
			require.Contains(t, f.Check().String(), x.want)
		})
	}
}

func TestFilesThatPebbleItselfRemovesAreNotReportedAsLost(t *testing.T) {
	f, db := open(t, t.TempDir())
	done := make(chan struct{})
	var checking sync.WaitGroup
	checking.Go(func() {
		for assert.Empty(t, f.Check()) {
			select {
			case <-done:
				return
			default:
			}
		}
	})
	for i := range 50 {
		assert.NoError(t, errors.Join(db.Set(fmt.Append(nil, i%3), nil, nil), db.Flush()))
	}
	assert.NoError(t, db.Close())
	close(done)
	checking.Wait()
}

// The Raft log's directory is called "log", so an operator may put the member's log output there.
// Rotating that output must not be reported as a lost file.
func TestRotatingUnrelatedLogFileIsNotReportedAsLoss(t *testing.T) {
	output := filepath.Join(t.TempDir(), "kvd.log")
	require.NoError(t, os.WriteFile(output, nil, 0o600))
	f, db := open(t, filepath.Dir(output))
	defer db.Close()
	require.NoError(t, os.Rename(output, output+".1"))
	require.Empty(t, f.Check())
}

func TestTruncationOfPreallocatedLogIsFoundByFirstCheck(t *testing.T) {
	dir := t.TempDir()
	f, path := NewInventory(vfs.Default, []string{dir}, ".log"), filepath.Join(dir, "000001.log")
	log, err := f.Create(path, vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	defer log.Close()
	_, err = log.WriteAt([]byte{0}, 4095)
	require.NoError(t, err)
	require.NoError(t, os.Truncate(path, 0))
	_, err = log.Write([]byte("a later entry"))
	require.NoError(t, err)
	require.Equal(t, LostFiles{path: "truncated"}, f.Check())
}
