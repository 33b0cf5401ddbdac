package inside

import (
	"reflect"
	"time"
	"unsafe"

	"github.com/lni/dragonboat/v4"
)

// Dragonboat's own clock calls only these two functions.

//go:linkname sendTickMessage github.com/lni/dragonboat/v4.(*NodeHost).sendTickMessage
func sendTickMessage(nh *dragonboat.NodeHost, nodes []unsafe.Pointer, tick uint64)

//go:linkname setAllStepReady github.com/lni/dragonboat/v4.(*engine).setAllStepReady
func setAllStepReady(engine unsafe.Pointer, nodes []unsafe.Pointer)

// never is the interval given to Dragonboat's clock, which reads it once at its start.
const never = 200 * 365 * 24 * time.Hour

// setTickInterval then stores the real interval, which Dragonboat uses to convert timeouts to
// ticks.
func setTickInterval(nh *dragonboat.NodeHost, tick uint64) error {
	interval, err := field(reflect.ValueOf(nh), "nhConfig", "RTTMillisecond")
	if err == nil {
		store(interval.Addr().Interface().(*uint64), tick)
	}
	return err
}

// Tick delivers one tick to some replicas. Dragonboat expires requests by the tick's number.
func (e *Engine) Tick(replicas []*Replica, number uint64) {
	nodes := make([]unsafe.Pointer, len(replicas))
	for i, r := range replicas {
		nodes[i] = r.node
		sendTickMessage(e.nh, nodes[i:i+1], number-r.Asleep.Load())
	}
	setAllStepReady(e.engine, nodes)
}
