package pebbleutil

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

func open(t *testing.T, fs vfs.FS) *pebble.DB {
	db, err := pebble.Open("db", &pebble.Options{FS: fs, DisableWAL: true})
	require.NoError(t, err)
	return db
}

func liveHeap() int64 {
	runtime.GC()
	runtime.GC() // empties the pools
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestPrivatePebbleFieldsAreFoundByReflection(t *testing.T) {
	require.NotZero(t, spareOffset)
	require.NotZero(t, logWriterOffset)
	require.Zero(t, offsetOf("int", "mu", "log", "writer"))
	require.Zero(t, offsetOf("wal.Writer", "mu", "log", "writer", "inner"))
	require.Zero(t, offsetOf("wal.Writer", "mu", "writer"))
}

func TestClosingTheLogWriterFreesItsBuffers(t *testing.T) {
	all := make([]*pebble.DB, 20)
	for i := range all {
		all[i] = open(t, vfs.NewMem())
		t.Cleanup(func() { require.NoError(t, all[i].Close()) })
	}
	before := liveHeap()
	for _, db := range all {
		require.NoError(t, CloseLogWriter(db))
	}
	require.Greater(t, before-liveHeap(), int64(len(all))*64<<10)
}

func TestDatabaseWorksWithoutLogWriter(t *testing.T) {
	fs := vfs.NewMem()
	for run := range byte(3) {
		db := open(t, fs)
		require.NoError(t, CloseLogWriter(db))
		for key := range run {
			value, closer, err := db.Get([]byte{key})
			require.NoError(t, err)
			require.Equal(t, "value", string(value))
			require.NoError(t, closer.Close())
		}
		require.NoError(t, db.Set([]byte{run}, []byte("value"), pebble.NoSync))
		require.NoError(t, db.Flush())
		require.NoError(t, db.Checkpoint(fmt.Sprint("checkpoint", run), pebble.WithFlushedWAL()))
		require.NoError(t, db.Close())
	}
}

func TestBufferBytesCountsMemtables(t *testing.T) {
	before, memtablesBefore := BufferBytes(), MemtableBytes()
	db := open(t, vfs.NewMem())
	require.NoError(t, db.Set([]byte("key"), make([]byte, 1<<20), pebble.NoSync))
	require.InDelta(t, 4<<20, BufferBytes()-before, 3<<20)
	require.InDelta(t, 4<<20, MemtableBytes()-memtablesBefore, 3<<20)
	require.NoError(t, db.Close())
	require.Equal(t, before, BufferBytes())
}
