package inside

import (
	"unsafe"

	"github.com/lni/dragonboat/v4"
)

// Dragonboat's own tick goroutine calls only the following two functions. [Engine.Tick] calls them
// in its place.

//go:linkname sendTickMessage github.com/lni/dragonboat/v4.(*NodeHost).sendTickMessage
func sendTickMessage(nh *dragonboat.NodeHost, nodes []unsafe.Pointer, tick uint64)

//go:linkname setAllStepReady github.com/lni/dragonboat/v4.(*engine).setAllStepReady
func setAllStepReady(engine unsafe.Pointer, nodes []unsafe.Pointer)

// Tick delivers one Raft tick to the given replicas. number is the sequence number of the tick,
// which Dragonboat uses to time out requests.
func (e *Engine) Tick(replicas []*Replica, number uint64) {
	nodes := make([]unsafe.Pointer, len(replicas))
	for i, r := range replicas {
		nodes[i] = r.node
		sendTickMessage(e.nh, nodes[i:i+1], number-r.Asleep.Load())
	}
	setAllStepReady(e.engine, nodes)
}
