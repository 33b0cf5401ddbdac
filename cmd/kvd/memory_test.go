package main

import (
	"runtime/debug"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/pressure"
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

func TestHeapLimitFollowsAvailableMemoryUnlessItIsFixed(t *testing.T) {
	const gib = 1 << 30
	defer memlimit.SetHeapLimit(debug.SetMemoryLimit(-1))
	for _, fixed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			memlimit.SetHeapLimit(6 * gib)
			budget := memlimit.NewPools(0).Open()
			defer budget.Close()
			var memory atomic.Int64
			core, warnings := observer.New(zap.WarnLevel)
			go heapLimiter{log: zap.New(core), fixed: fixed, atStart: 8 * gib}.follow(t.Context(), memory.Load)
			for _, step := range []struct {
				memory, limit int64
				lasts         time.Duration
				warnings      int
			}{
				{16 * gib, 12 * gib, pressure.LimitsInterval, 0},
				{4 * gib, 3 * gib, 3 * pressure.LimitsInterval, 1},
				{0, 3 * gib, pressure.LimitsInterval, 1},
				{64 * gib, 3 * gib, pressure.LimitsInterval / 2, 1},
				{8 * gib, 6 * gib, pressure.LimitsInterval, 1},
			} {
				memory.Store(step.memory)
				time.Sleep(step.lasts)
				synctest.Wait()
				if fixed {
					step.limit = 6 * gib
				}
				require.Equal(t, step.limit, debug.SetMemoryLimit(-1), "%+v", step)
				require.Equal(t, step.limit/2, budget.Sessions.PoolBytes())
				require.Equal(t, step.warnings, warnings.Len())
			}
		})
	}
}
