package mvcc

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

func TestStoreWithMissingFilesIsMarkedCorruptButEngineKeepsRunning(t *testing.T) {
	check := (*Store).checkLostFiles
	for _, x := range []struct {
		name, pattern   string
		notice          func(*Store)
		damaged, failed bool
	}{
		{"directory", "", check, true, true},
		{"directory, found by a flush", "", func(s *Store) { _ = s.Flush() }, true, true},
		{"manifest", "*/MANIFEST-*", check, true, true},
		{"values", "*/*.blob", check, true, false},
		{"empty log", "*/*.log", check, false, false},
	} {
		t.Run(x.name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "store")
			e, err := NewEngine(EngineOptions{
				NoBackground: true, OnDamage: func(string, error) {}, OnFailure: func(err error) { t.Errorf("the engine failed: %v", err) },
			})
			require.NoError(t, err)
			defer e.Close()
			s, err := e.Open(dir)
			require.NoError(t, err)
			putLarge(t, s, "flushed", 1)
			require.NoError(t, s.Flush())
			putLarge(t, s, "in memory", 2)
			paths, err := filepath.Glob(filepath.Join(dir, x.pattern))
			require.NoError(t, err)
			require.NotEmpty(t, paths)
			for _, path := range paths {
				require.NoError(t, os.RemoveAll(path))
			}
			x.notice(s)
			require.Equal(t, x.damaged, s.Damage() != nil, "damage: %v", s.Damage())
			require.Equal(t, x.failed, s.failure() != nil, "failure: %v", s.failure())
		})
	}
}

// Pebble retries a failed compaction at once, which would keep a core busy until the store is
// replaced.
func TestFailedCompactionIsRetriedAfterAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &badDisk{kind: errorfs.OpFileReadAt, in: tableSuffix, err: syscall.EIO}
		e, _ := damageEngine(t, errorfs.Wrap(vfs.NewMem(), disk))
		defer e.Close()
		s, err := e.Open("db")
		require.NoError(t, err)
		for version := range int64(2) {
			apply(t, s, version+2, put("a", "v", version+1), put("z", "v", version+1))
			require.NoError(t, s.Flush())
		}
		synctest.Wait()
		disk.on.Store(true)

		g := s.current.Load()
		require.Error(t, g.db.Compact(t.Context(), []byte{0}, []byte{rowsEnd, 0}, false))
		failed := time.Now()
		require.Error(t, g.db.Compact(t.Context(), []byte{0}, []byte{rowsEnd, 0}, false))
		require.InDelta(t, failurePause+regrantInterval/2, time.Since(failed), float64(regrantInterval/2))
	})
}
