package multiraft

import (
	"errors"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// Durability of snapshots
//
// A replica's own snapshot has no data. It is a record in the log store, which allows the log to be
// truncated. Invariant: the state machine is durable up to the snapshot before that record is
// written.
//
// Dragonboat calls Sync for this purpose, and applies nothing until Sync returns. That call
// therefore normally does nothing. logDB.SaveSnapshots syncs the state machine instead, outside
// Dragonboat's lock. After a crash in between, Dragonboat deletes the snapshot's directory, because
// the snapshot has no record.

// defersSync reports whether Dragonboat's call of Sync can be skipped. That is not so if the newest
// snapshot came from another member and is not yet synced, because Dragonboat discards its data
// after the call.
func (m *machine) defersSync() bool {
	newest, err := m.r.host.logs.Load().GetSnapshot(m.r.shard, m.r.id)
	return err == nil && (newest.Dummy || raftpb.IsEmptySnapshot(newest) || newest.OnDiskIndex <= m.synced.Load())
}

func (m *machine) Sync() error {
	if m.r.failed.Load() {
		return nil // skipping the sync is safe, because logDB rejects the snapshot that follows
	}
	if !m.defersSync() {
		if err := m.syncExclusively(); err != nil {
			return err
		}
	}
	// Wait for free disk space, because Dragonboat writes a snapshot's files next.
	m.r.host.cfg.AwaitSnapshotSpace()
	return nil
}

// syncBeforeRecord does the sync that Sync may have skipped. It reports whether the snapshot may be
// recorded.
func (m *machine) syncBeforeRecord() bool {
	if !m.r.failed.Load() && m.sm.SyncInBackground() != nil && m.syncExclusively() != nil {
		return false
	}
	return !m.r.failed.Load()
}

// syncExclusively calls the state machine's Sync. It returns only errors that end the process.
func (m *machine) syncExclusively() error {
	m.exclusive.Lock()
	defer m.exclusive.Unlock()
	if m.r.failed.Load() {
		return nil
	}
	index := max(m.r.applied.Load(), m.installed.Load())
	switch err := m.sm.Sync(); {
	case err == nil:
		m.synced.Store(index)
	case errors.Is(err, ErrFailed):
		m.r.markFailed("sync", err)
	default:
		return m.fail("sync", err)
	}
	return nil
}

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
			if r := h.replica(shard); r != nil && r.ready.Load() && !r.failed.Load() {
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
