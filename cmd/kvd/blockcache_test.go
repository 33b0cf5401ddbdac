package main

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config"
)

func TestDefaultBlockCacheGrowsWithTheNumberOfCores(t *testing.T) {
	const mib = 1 << 20
	for _, row := range []struct {
		total int64
		cores int
		args  []string
		cache int64
	}{
		{total: 64 << 30, cores: 24, cache: 256 * mib},
		{total: 64 << 30, cores: 25, cache: 400 * mib},
		{total: 64 << 30, cores: 64, cache: 1024 * mib},
		{total: 2 << 30, cores: 64, cache: 256 * mib},
		{total: 64 << 30, cores: 64, args: []string{"--block-cache-bytes=268435456"}, cache: 256 * mib},
	} {
		invocation, err := config.Parse(append([]string{"--data-dir", t.TempDir()}, row.args...), nil)
		require.NoError(t, err)
		cfg := invocation.Config
		cfg.Logger = zap.NewNop()
		growBlockCache(row.total, row.cores, cfg)
		require.Equal(t, row.cache, cfg.BlockCacheBytes, "%+v", row)
	}
}
