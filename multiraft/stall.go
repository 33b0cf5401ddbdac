package multiraft

import "github.com/kvd-io/kvd/internal/base/timeutil"

// awaitStores blocks a step worker while the disk of the state machines hangs.
//
// A member whose Raft log hangs sends no heartbeats, so other replicas take its groups over. If the
// log has its own disk, a member could instead keep leading groups whose entries it cannot apply.
// Blocking the workers makes the two failures the same.
//
// Both conditions are needed. Applying a large command takes seconds on a healthy disk, and a slow
// flush harms nothing until applying waits for it.
func (h *Host) awaitStores() {
	for h.cfg.StoreStall != nil && h.cfg.StoreStall() >= h.cfg.Election {
		if _, stall := h.Stands(); stall < h.cfg.Election || !timeutil.Sleep(h.ctx, h.cfg.tick()) {
			return
		}
	}
}
