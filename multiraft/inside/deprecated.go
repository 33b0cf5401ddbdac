package inside

import (
	"context"

	"github.com/lni/dragonboat/v4"
)

// Waker returns Engine.Wake for a node host, or nil if this version of Dragonboat is not supported.
//
// Deprecated: Use the Engine that Open returns.
func Waker(nh *dragonboat.NodeHost) func(shard uint64) {
	e, err := engineOf(nh)
	if err != nil {
		return nil
	}
	return e.Wake
}

// ReserveSpareWorkers does nothing.
//
// Deprecated: Every group stays on the step worker that Dragonboat assigns.
func (e *Engine) ReserveSpareWorkers() error { return nil }

// UseSpareWorkers does nothing.
//
// Deprecated: Every group stays on the step worker that Dragonboat assigns.
func (e *Engine) UseSpareWorkers(context.Context, []uint64) {}

// OnSpareWorker returns false.
//
// Deprecated: Every group stays on the step worker that Dragonboat assigns.
func (e *Engine) OnSpareWorker(uint64) bool { return false }

// MonitorTokens returns nil.
//
// Deprecated: Open ends Dragonboat's monitor goroutine, so no channel wakes it.
func MonitorTokens(*dragonboat.NodeHost) chan<- struct{} { return nil }
