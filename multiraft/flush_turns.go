package multiraft

import (
	"time"

	"github.com/kvd-io/kvd/internal/pause"
)

// defaultFlushEvery is the length of a round. A store on the disk is at most two rounds behind what
// was applied to it, which matters to whoever has lost the log.
const defaultFlushEvery = 3 * time.Minute

// flushInTurns has each Flusher flush once in every round, until the host closes. They are spread
// over it, and go on applying meanwhile.
func (h *Host) flushInTurns() {
	for h.ctx.Err() == nil {
		var shards []uint64
		for shard := range h.replicas.Range {
			shards = append(shards, shard.(uint64))
		}
		turn := h.cfg.flushEvery / time.Duration(len(shards)+1)
		pause.For(h.ctx, turn)
		for _, shard := range shards {
			if !pause.For(h.ctx, turn) {
				return
			}
			if r := h.replica(shard); r != nil && r.ready.Load() && !r.skips.Load() && r.flush != nil {
				r.flush()
			}
		}
	}
}
