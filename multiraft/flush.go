package multiraft

import (
	"time"

	"github.com/kvd-io/kvd/internal/pause"
)

// Flusher is a StateMachine that can make its state durable without blocking Apply. The host calls
// Flush every few minutes. It also calls Flush shortly before Sync, so that Sync, which does block
// Apply, has little left to write.
type Flusher interface {
	// Flush makes the applied state durable. It may be called at any time after Open, even after
	// Close. It returns no error, so if it fails, Sync must fail too.
	Flush()
}

// defaultFlushEvery is the default interval at which each state machine is flushed. A state
// machine's data on disk is thus at most two intervals out of date. That limits how much data the
// member loses if its Raft log is lost.
const defaultFlushEvery = 3 * time.Minute

// flushPeriodically flushes each state machine that is a Flusher once per Config.flushEvery, until
// the host closes. It spreads the flushes evenly over that interval.
func (h *Host) flushPeriodically() {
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
			if r := h.replica(shard); r != nil && r.ready.Load() && !r.broken.Load() && r.flush != nil {
				r.flush()
			}
		}
	}
}

// Dragonboat takes a snapshot every Config.SnapshotEntries entries, which can be every few seconds,
// and applies no entries while it syncs the state machine for the snapshot. Writes would wait for
// the flush of a whole memtable, so the host flushes the state machine shortly before each
// snapshot.

const (
	// The early flush starts when Config.SnapshotEntries / aheadDivisor entries remain until the
	// next snapshot. If that is fewer than minAhead entries, there is no early flush.
	aheadDivisor = 16
	minAhead     = 16
)

// flushAhead predicts a replica's next snapshot, so that the state machine can be flushed shortly
// before. Only the replica's apply worker uses it.
type flushAhead struct {
	// every is the number of entries between snapshots. next is the applied index at which to check
	// again whether a flush is due.
	every, next uint64
}

// due reports whether the state machine should be flushed now, which is the case once before each
// snapshot. It is called after each applied batch. The snapshot function returns the index of the
// last snapshot.
func (a *flushAhead) due(applied uint64, snapshot func() uint64) bool {
	ahead := a.every / aheadDivisor
	if applied < a.next || ahead < minAhead {
		return false
	}
	if a.next = snapshot() + a.every - ahead; applied < a.next {
		return false
	}
	a.next = applied + a.every/2
	return true
}

// flushSoon asks the compactor's goroutine to flush the state machine if a snapshot is coming up.
// It never blocks, because a late or skipped flush only makes the snapshot slower.
func (m *machine) flushSoon(applied uint64) {
	r := m.r
	if r.flush == nil || !m.ahead.due(applied, r.snapshotIndex) {
		return
	}
	select {
	case r.host.compactor.flushes <- r.flush:
	default:
	}
}

// snapshotIndex returns the index of the last snapshot, or 0 if there is none or it is unreadable.
func (r *replica) snapshotIndex() uint64 {
	snapshot, _ := r.host.logs.Load().GetSnapshot(r.shard, r.id)
	return snapshot.Index
}
