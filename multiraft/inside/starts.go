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

// changes points to Dragonboat's count of replica starts and stops, and to its lock.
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

// HideStart keeps a replica's start from being counted. Call it from the state machine factory,
// which Dragonboat runs with the lock held, before it increments the count. ShowStarts must follow.
func (e *Engine) HideStart() { *e.changes.count-- }

// ShowStarts notifies the workers of the hidden starts of these shards' replicas.
func (e *Engine) ShowStarts(shards []uint64) {
	e.changes.mu.Lock()
	*e.changes.count++
	e.changes.mu.Unlock()
	for _, shard := range shards {
		setCCIReady(e.engine, shard)
		// An apply worker may have found the replica earlier, and asked the snapshot workers to
		// open it before they knew it. Repeat that request.
		setRecoverReady(e.engine, shard)
	}
}
