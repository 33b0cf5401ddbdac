package mvcc

import (
	"reflect"
	"runtime"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

func TestBlockCacheKeepsItsLockShardsWithManyCPUs(t *testing.T) {
	defer restoreCPUs(runtime.GOMAXPROCS(0))
	for cpus, want := range map[int]int{2: 8, 24: 96, 25: 96, 128: 96} {
		runtime.GOMAXPROCS(cpus)
		e, err := NewEngine(EngineOptions{FS: vfs.NewMem(), NoBackground: true})
		require.NoError(t, err)
		require.Equal(t, want, reflect.ValueOf(e.cache).Elem().FieldByName("shards").Len(), "%d CPUs", cpus)
		require.Equal(t, cpus, runtime.GOMAXPROCS(0))
		require.NoError(t, e.Close())
	}
}
