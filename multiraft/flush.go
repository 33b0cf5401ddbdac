package multiraft

import (
	"time"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// defaultFlushEvery is the default interval at which each state machine is flushed. A state
// machine's data on disk is thus at most two intervals out of date. That limits how much data the
// member loses if its Raft log is lost.
const defaultFlushEvery = 3 * time.Minute

// flushPeriodically flushes each state machine once per Config.flushEvery, until the host closes.
// It spreads the flushes evenly over that interval.
func (h *Host) flushPeriodically() {
	for h.ctx.Err() == nil {
		var shards []uint64
		for shard := range h.replicas.Range {
			shards = append(shards, shard.(uint64))
		}
		turn := h.cfg.flushEvery / time.Duration(len(shards)+1)
		timeutil.Sleep(h.ctx, turn)
		for _, shard := range shards {
			if !timeutil.Sleep(h.ctx, turn) {
				return
			}
			if r := h.replica(shard); r != nil && r.ready.Load() && !r.broken.Load() {
				r.flush()
			}
		}
	}
}

// flush makes the applied state durable without blocking Apply. It ignores errors, because the next
// Sync reports them.
func (r *replica) flush() {
	if m := r.machine.Load(); m != nil {
		_ = m.sm.SyncInBackground()
	}
}

// snapshotIndex returns the index of the last snapshot, or 0 if there is none or it is unreadable.
func (r *replica) snapshotIndex() uint64 {
	snapshot, _ := r.host.logs.Load().GetSnapshot(r.shard, r.id)
	return snapshot.Index
}
