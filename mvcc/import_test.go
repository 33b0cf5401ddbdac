package mvcc

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// tableHookFS calls a function before it creates a table, and returns that function's error.
type tableHookFS struct {
	vfs.FS
	before func() error
}

func (f tableHookFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if strings.HasSuffix(name, tableSuffix) {
		if err := f.before(); err != nil {
			return nil, err
		}
	}
	return f.FS.Create(name, category)
}

// importRandom imports keys with random content, and returns the estimate of their size.
func importRandom(i *Import, keys, keyBytes, valueBytes int, lease int64) (estimate int64, err error) {
	random := rand.NewChaCha8([32]byte{})
	for rev := int64(1); rev <= int64(keys) && err == nil; rev++ {
		b := make([]byte, keyBytes+valueBytes)
		_, _ = random.Read(b) // never fails
		estimate += ImportedBytes(keyBytes, valueBytes, lease != 0)
		err = i.Put(rev, 0, &Effect{Key: keyspace.User(b[:keyBytes]), Value: b[keyBytes:], Create: rev, Version: 1, Lease: lease})
	}
	if err == nil {
		err = i.TrimLeases(func(int64) bool { return false })
	}
	if err != nil {
		return 0, errors.Join(err, i.Abort())
	}
	return estimate, i.Finish(0, nil)
}

func TestImportFailsOnAFullDisk(t *testing.T) {
	// The first import waits for its last flush, and the second for a free memtable.
	for _, keys := range []int{1, 1000} {
		e := newTestEngineOn(t, tableHookFS{newMem(), func() error { return syscall.ENOSPC }})
		i, err := e.NewImport(t.Context(), "store")
		require.NoError(t, err)
		_, err = importRandom(i, keys, 10, 100<<10, 0)
		require.ErrorIs(t, err, syscall.ENOSPC)
	}
}

func TestImportStopsWaitingForAFlushWhenItsContextEnds(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	e := newTestEngineOn(t, tableHookFS{newMem(), func() error {
		cancel()
		return pebble.ErrCancelledCompaction // Pebble retries forever
	}})
	i, err := e.NewImport(ctx, "store")
	require.NoError(t, err)
	_, err = importRandom(i, 1, 10, 10, 0)
	require.ErrorIs(t, err, context.Canceled)
}

func TestImportWithoutCompactionsFitsItsEstimate(t *testing.T) {
	for _, c := range []struct {
		keys, keyBytes, valueBytes int
		lease                      int64
	}{{50_000, 8, 0, 0}, {20_000, 8, 0, 7}, {5000, 400, 0, 7}, {40, 100_000, 0, 0}, {2000, 40, 1800, 0}, {2000, 400, 2100, 0}} {
		opts := EngineOptions{NoBackground: true}
		opts.DeferCompactions(1, 0)
		e, err := NewEngine(opts)
		require.NoError(t, err)
		dir := t.TempDir() + "/store"
		i, err := e.NewImport(t.Context(), dir)
		require.NoError(t, err)
		estimate, err := importRandom(i, c.keys, c.keyBytes, c.valueBytes, c.lease)
		require.NoError(t, errors.Join(err, e.Close()))
		files, err := os.ReadDir(dir + "/" + firstGeneration)
		require.NoError(t, err)
		var size int64
		for _, f := range files {
			info, err := f.Info()
			require.NoError(t, err)
			size += info.Size()
		}
		t.Log(c, size, estimate)
		require.LessOrEqual(t, size, estimate, "%+v", c)
	}
}
