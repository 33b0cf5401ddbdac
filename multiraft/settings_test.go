package multiraft

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/inside"
)

func TestDragonboatSettingOverridesTakeEffect(t *testing.T) {
	for _, s := range inside.Settings {
		require.Equal(t, s.Changed, *s.At, "%s is not what it was in the version of Dragonboat this was written for", s.Name)
	}
	// Check that the settings take effect: an idle replica must use less than half of the default
	// 1.1 MiB of heap.
	c := newTestCluster(t, 1, nil)
	heap := func() int64 {
		var m runtime.MemStats
		// A sync.Pool releases its objects only in the second GC cycle.
		runtime.GC()
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := heap()
	const groups = 20
	for shard := uint64(1); shard <= groups; shard++ {
		c.group(shard, 1)
	}
	for shard := uint64(1); shard <= groups; shard++ {
		c.propose(shard, "x")
	}
	require.Less(t, (heap()-before)/groups, int64(550<<10))
}
