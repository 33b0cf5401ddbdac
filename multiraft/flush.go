package multiraft

import (
	"time"

	"github.com/kvd-io/kvd/internal/pause"
)

// Flusher is a StateMachine that can make its state durable without blocking Apply. The host calls
// Flush every few minutes, and shortly before Sync, which blocks Apply.
type Flusher interface {
	// Flush may be called at any time after Open, even after Close. If it fails, Sync must fail
	// too.
	Flush()
}

// defaultFlushEvery is the length of a round. A store on disk is at most two rounds behind, which
// limits the damage if the log is lost.
const defaultFlushEvery = 3 * time.Minute

// flushPeriodically flushes each Flusher once per round, evenly spaced, until the host closes.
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

// Dragonboat takes a snapshot every Config.SnapshotEntries, which can be every few seconds, and
// applies nothing during its Sync. Writes would wait for the flush of a whole memtable, so the host
// flushes shortly before.

const (
	// The flush starts when 1/aheadDivisor of the entries remain, unless those are fewer than
	// minAhead.
	aheadDivisor = 16
	minAhead     = 16
)

// flushAhead predicts a replica's next snapshot. Only the apply worker uses it.
type flushAhead struct {
	// every is the number of entries between snapshots. next is the index of the next check.
	every, next uint64
}

// due is called after each batch, and returns true once before each snapshot. snapshot returns the
// index of the last snapshot.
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

// flushSoon asks the compactor for a flush if one is due. A late or skipped flush only costs time.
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
