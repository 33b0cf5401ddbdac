package mvcc

import (
	"os"
	"runtime"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// cacheBytesPerCPU is the cache size, per CPU, that Pebble needs to give each CPU 4 lock shards.
// A smaller cache gets 4 lock shards in total.
const cacheBytesPerCPU = 4 * 4 << 20

// loweringCPUs serializes the changes of GOMAXPROCS in newBlockCache.
var loweringCPUs sync.Mutex

// newBlockCache returns a cache with as many lock shards as its size and the CPUs allow. Left to
// Pebble, a cache of the default size has 96 lock shards with 24 CPUs, but 4 with 25 CPUs or more.
//
// Pebble takes the number from GOMAXPROCS and has no option for it. If there are too many CPUs,
// GOMAXPROCS is therefore lowered while the cache is created.
func newBlockCache(bytes int64) *pebble.Cache {
	if cpus := int(bytes / cacheBytesPerCPU); cpus > 1 && cpus < runtime.GOMAXPROCS(0) {
		loweringCPUs.Lock()
		defer loweringCPUs.Unlock()
		defer restoreCPUs(runtime.GOMAXPROCS(cpus))
	}
	return pebble.NewCache(bytes)
}

// restoreCPUs sets GOMAXPROCS back to cpus. If that is Go's default, GOMAXPROCS follows changes of
// the CPU quota again, which it does not after an explicit setting.
func restoreCPUs(cpus int) {
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.SetDefaultGOMAXPROCS()
	}
	if runtime.GOMAXPROCS(0) != cpus {
		runtime.GOMAXPROCS(cpus)
	}
}
