package mvcc

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// Flushes and compactions are logged at debug level and counted in Stats.
func TestFlushesAndCompactionsAreLoggedAndCounted(t *testing.T) {
	core, logs := observer.New(zap.DebugLevel)
	e, err := NewEngine(EngineOptions{FS: vfs.NewMem(), NoBackground: true, Logger: zap.New(core)})
	require.NoError(t, err)
	s := openStore(t, e, "db")
	for i := range 2 {
		fillSmall(t, s, 100*i, 100)
		require.NoError(t, s.Flush())
	}
	flushed := logs.FilterMessage("flushed memtables").All()
	require.Len(t, flushed, 2)
	require.Equal(t, "db", flushed[0].ContextMap()["dir"])
	require.NotZero(t, flushed[0].ContextMap()["table-bytes"])
	compactAll(t, s)
	eventually(t, "compaction told", func() bool { return logs.FilterMessage("compacted tables").Len() > 0 })
	stats := e.Stats()
	require.NotZero(t, stats.FlushTime)
	require.NotZero(t, stats.FlushedBytes)
	require.NotZero(t, stats.CompactionTime)
	require.NotZero(t, stats.CompactedBytes)
	require.NoError(t, e.Close())
}
