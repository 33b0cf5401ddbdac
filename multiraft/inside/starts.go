package inside

import (
	"reflect"
	"sync"
	"unsafe"

	"github.com/lni/dragonboat/v4"
)

// Dragonboat counts the starts and stops of replicas. Whenever that counter changes, each of its
// workers lists all replicas again, so n starts cost n² work. This file avoids that cost by hiding
// starts from the counter, and announcing them later in one batch.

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

// HideStart keeps Dragonboat's workers from noticing the start of one replica. Each start that they
// notice makes them list all replicas again, which is slow.
//
// Dragonboat increments a counter for each start, and HideStart cancels that increment by
// decrementing the counter first. Call it from the state machine factory, which Dragonboat runs
// before the increment and with the counter's lock held. Call ShowStarts later to announce the
// replica.
func (e *Engine) HideStart() { *e.changes.count-- }

// ShowStarts notifies Dragonboat's workers of the replicas of these shards, whose starts HideStart
// has hidden.
func (e *Engine) ShowStarts(shards []uint64) {
	e.changes.mu.Lock()
	*e.changes.count++
	e.changes.mu.Unlock()
	for _, shard := range shards {
		setCCIReady(e.engine, shard)
		// Ask Dragonboat's snapshot workers again to open the replica. An apply worker may have
		// made that request already, at a time when the snapshot workers did not know the replica
		// yet.
		setRecoverReady(e.engine, shard)
	}
}
