package main

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/server/config"
)

func TestGoMemoryLimitLeavesRoomForOffHeapMemory(t *testing.T) {
	require.EqualValues(t, 12<<30-1<<30, memoryLimit(16<<30, 1<<30))
	require.EqualValues(t, 1<<30, memoryLimit(4<<30, 10<<30))
	require.EqualValues(t, minMemoryLimit, memoryLimit(512<<20, 384<<20))
	require.EqualValues(t, 128<<20, memoryLimit(256<<20, 64<<20))
	require.EqualValues(t, 192<<20, memoryLimit(256<<20, 0))
	require.EqualValues(t, 96<<20, memoryLimit(128<<20, 0))
}

func TestCacheAndMemtablesFitAvailableMemory(t *testing.T) {
	const mib = 1 << 20
	for _, row := range []struct {
		total            int64
		args             []string
		cache, memtables int64
	}{
		{total: 16 << 30, cache: 256 * mib, memtables: 128 * mib},
		{total: 1536 * mib, cache: 256 * mib, memtables: 128 * mib},
		{total: 768 * mib, cache: 128 * mib, memtables: 64 * mib},
		{total: 768 * mib, args: []string{"--block-cache-bytes=268435456"}, cache: 256 * mib, memtables: 64 * mib},
		{total: mib, cache: minStoreBytes, memtables: minStoreBytes},
	} {
		invocation, err := config.Parse(append([]string{"--data-dir", t.TempDir()}, row.args...), nil)
		require.NoError(t, err)
		cfg := invocation.Config
		cfg.Logger = zap.NewNop()
		fitStore(row.total, cfg)
		require.Equal(t, row.cache, cfg.BlockCacheBytes, "%+v", row)
		require.Equal(t, row.memtables, cfg.MemtableBytes, "%+v", row)
	}
}
