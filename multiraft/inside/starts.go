package inside

import (
	"reflect"
	"sync"
	"unsafe"

	"github.com/lni/dragonboat/v4"
)

// Each of Dragonboat's workers lists all replicas again when the count of starts and stops changes,
// so n starts cost n² work. A start that is not counted avoids that.

//go:linkname setCCIReady github.com/lni/dragonboat/v4.(*engine).setCCIReady
func setCCIReady(engine unsafe.Pointer, shard uint64)

//go:linkname setRecoverReady github.com/lni/dragonboat/v4.(*engine).setRecoverReady
func setRecoverReady(engine unsafe.Pointer, shard uint64)

// changes is that count, and its lock.
type changes struct {
	mu    *sync.RWMutex
	count *uint64
}

func (c *changes) find(nh *dragonboat.NodeHost) error {
	mu, err := field(reflect.ValueOf(nh), "mu", "RWMutex")
	if err != nil {
		return err
	}
	count, err := field(reflect.ValueOf(nh), "mu", "cci")
	if err == nil {
		c.mu, c.count = mu.Addr().Interface().(*sync.RWMutex), count.Addr().Interface().(*uint64)
	}
	return err
}

// HideStart keeps a start from being counted. It is for the function that makes the replica's state
// machine, which Dragonboat calls with the lock, before it counts. ShowStarts has to follow.
func (e *Engine) HideStart() { *e.changes.count-- }

// ShowStarts has the workers list the replicas of these shards.
func (e *Engine) ShowStarts(shards []uint64) {
	e.changes.mu.Lock()
	*e.changes.count++
	e.changes.mu.Unlock()
	for _, shard := range shards {
		setCCIReady(e.engine, shard)
		// An apply worker that has found it earlier, at another change, may have asked snapshot
		// workers to open it that did not know it.
		setRecoverReady(e.engine, shard)
	}
}
