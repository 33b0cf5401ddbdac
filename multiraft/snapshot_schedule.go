package multiraft

import (
	"context"
	"math"

	"github.com/lni/dragonboat/v4"
)

// Dragonboat's periodic snapshots are disabled, because they truncate the log regardless of the
// replicas that are being copied. The host requests them instead, so that every truncation passes
// through RequestSnapshot.

const (
	// scheduleWorkers goroutines take the periodic snapshots, and up to maxScheduled replicas wait
	// for them. A replica that finds the queue full tries again with its next entry.
	scheduleWorkers = 4
	maxScheduled    = 256
)

// RequestSnapshot makes the local replica take a snapshot and then truncate its log. Taking the
// snapshot syncs the state machine. It returns ErrRejected if nothing has changed since the last
// snapshot.
//
// By default, the log keeps Config.CompactionOverhead entries from before the snapshot. If the
// argument override is true, the argument overhead replaces that number. The log also keeps the
// entries that the receiver of a copy still needs.
func (h *Host) RequestSnapshot(ctx context.Context, shard uint64, override bool, overhead uint64) error {
	if !override {
		overhead = h.cfg.CompactionOverhead
	}
	return h.await(ctx, func(ctx context.Context) error {
		r := h.replica(shard)
		if r == nil {
			return dragonboat.ErrShardNotFound
		}
		select {
		case r.snapshotting <- struct{}{}:
			defer func() { <-r.snapshotting }()
		case <-ctx.Done():
			return ctx.Err()
		}
		index, err := h.nh.SyncRequestSnapshot(ctx, shard, r.truncation(overhead))
		if err == nil {
			r.snapshotAt.Store(index)
		}
		return err
	})
}

// truncation returns how far the next snapshot may truncate the log.
func (r *replica) truncation(overhead uint64) dragonboat.SnapshotOption {
	option := dragonboat.SnapshotOption{OverrideCompactionOverhead: true, CompactionOverhead: overhead}
	applied, floor := r.applied.Load(), r.holds.floor()
	wanted := applied - min(applied, overhead)
	r.truncationHeld.Store(floor < wanted)
	if floor != math.MaxUint64 {
		// Name the index, because more entries may be applied before the snapshot is taken.
		if option.CompactionIndex, option.CompactionOverhead = min(floor, wanted), 0; option.CompactionIndex == 0 {
			option.CompactionOverhead = math.MaxUint64
		}
	}
	return option
}

// schedule queues a snapshot of a replica. It never blocks.
func (c *compactor) schedule(r *replica) {
	if r.streaming.Load() || !r.scheduled.CompareAndSwap(false, true) {
		return
	}
	select {
	case c.scheduled <- r:
	default:
		r.scheduled.Store(false)
	}
}

// runScheduled takes the queued snapshots until the host closes.
func (c *compactor) runScheduled() {
	for {
		select {
		case <-c.h.ctx.Done():
			return
		case r := <-c.scheduled:
			r.snapshotAt.Store(r.applied.Load()) // a failed snapshot is not repeated at every entry
			if r.ctx.Err() == nil && !r.broken.Load() {
				c.snapshot(r, c.h.cfg.CompactionOverhead)
			}
			r.scheduled.Store(false)
			c.scheduleIfDue(r)
		}
	}
}

// scheduleIfDue queues a snapshot if Config.SnapshotEntries entries were applied since the last.
func (c *compactor) scheduleIfDue(r *replica) {
	if applied, last := r.applied.Load(), r.snapshotAt.Load(); applied > last && applied-last > c.h.cfg.snapshotEntries(r.shard, r.id) {
		c.schedule(r)
	}
}
