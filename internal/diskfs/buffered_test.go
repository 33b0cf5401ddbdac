package diskfs

import (
	"bytes"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

func content(t *testing.T, fs vfs.FS, name string) []byte {
	f, err := fs.Open(name)
	require.NoError(t, err)
	defer f.Close()
	b, err := io.ReadAll(f)
	require.NoError(t, err)
	return b
}

// Writes of any size survive a crash that follows a sync.
func TestSyncedWritesSurviveCrash(t *testing.T) {
	source := rand.NewChaCha8([32]byte{})
	rng := rand.New(source)
	sizes := []int{0, 1, 4096, 12_000, bufferBytes - 1, bufferBytes, bufferBytes + 1, 3*bufferBytes + 5}
	for _, sync := range []func(vfs.File) error{vfs.File.Sync, vfs.File.SyncData} {
		mem := vfs.NewCrashableMem()
		f, err := NewBuffered(mem).Create("1.blob", vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		dir, err := mem.OpenDir("/")
		require.NoError(t, err)
		require.NoError(t, dir.Sync())
		var want []byte
		for range 8 {
			for range 5 {
				p := make([]byte, sizes[rng.IntN(len(sizes))])
				_, _ = source.Read(p)
				want = append(want, p...)
				n, err := f.Write(p)
				require.NoError(t, err)
				require.Equal(t, len(p), n)
			}
			require.NoError(t, sync(f))
			require.True(t, bytes.Equal(want, content(t, mem.CrashClone(vfs.CrashCloneCfg{}), "1.blob")))
		}
		require.NoError(t, f.Close())
	}
}

func TestOnlyTablesAndBlobFilesAreBuffered(t *testing.T) {
	mem := vfs.NewMem()
	for name, early := range map[string]string{"1.sst": "", "2.blob": "", "3.log": "x", "MANIFEST-4": "x"} {
		f, err := NewBuffered(mem).Create(name, vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		_, err = f.Write([]byte("x"))
		require.NoError(t, err)
		require.Equal(t, early, string(content(t, mem, name)), name)
		require.NoError(t, f.Close())
		require.Equal(t, "x", string(content(t, mem, name)), name)
	}
}

// After a failed write, no sync of the file succeeds.
func TestAllLaterWritesAndSyncsFailAfterAWriteError(t *testing.T) {
	for _, size := range []int{1, bufferBytes} {
		failed := false
		fs := NewBuffered(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind != errorfs.OpFileWrite || failed {
				return nil
			}
			failed = true
			return errorfs.ErrInjected
		})))
		f, err := fs.Create("1.sst", vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		_, _ = f.Write(make([]byte, size))
		require.ErrorIs(t, f.Sync(), errorfs.ErrInjected)
		_, err = f.Write([]byte("x"))
		require.ErrorIs(t, err, errorfs.ErrInjected)
		require.ErrorIs(t, f.SyncData(), errorfs.ErrInjected)
		require.ErrorIs(t, f.Close(), errorfs.ErrInjected)
	}
}
