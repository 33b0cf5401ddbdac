package inside

import (
	"reflect"
	"time"
	"unsafe"

	"github.com/lni/dragonboat/v4"
)

// These two are all that Dragonboat's own clock does when it strikes.

//go:linkname sendTickMessage github.com/lni/dragonboat/v4.(*NodeHost).sendTickMessage
func sendTickMessage(nh *dragonboat.NodeHost, nodes []unsafe.Pointer, tick uint64)

//go:linkname setAllStepReady github.com/lni/dragonboat/v4.(*engine).setAllStepReady
func setAllStepReady(engine unsafe.Pointer, nodes []unsafe.Pointer)

// never is the pace that Dragonboat's clock is given. It reads that once, when it begins.
const never = 200 * 365 * 24 * time.Hour

// setPace then puts the real one in its place, for all that counts in ticks.
func setPace(nh *dragonboat.NodeHost, tick uint64) error {
	pace, err := field(reflect.ValueOf(nh), "nhConfig", "RTTMillisecond")
	if err == nil {
		store(pace.Addr().Interface().(*uint64), tick)
	}
	return err
}

// Tick lets one tick go by for some replicas. number counts the strikes of the caller's clock: by
// it Dragonboat tells the time for requests.
func (e *Engine) Tick(replicas []*Replica, number uint64) {
	nodes := make([]unsafe.Pointer, len(replicas))
	for i, r := range replicas {
		nodes[i] = r.node
		sendTickMessage(e.nh, nodes[i:i+1], number-r.Asleep.Load())
	}
	setAllStepReady(e.engine, nodes)
}
