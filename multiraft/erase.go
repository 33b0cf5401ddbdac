package multiraft

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/internal/pause"
)

// truncatePoll is how often TruncateLog checks whether Dragonboat has truncated the log.
const truncatePoll = 10 * time.Millisecond

// TruncateLog removes the entries before index from the log of the local replica, which has applied
// all entries up to applied. A follower that lacks those entries then needs a snapshot. It fails
// with ErrRejected if the last snapshot retained them and no entry has been applied since.
func (h *Host) TruncateLog(ctx context.Context, shard, index, applied uint64) error {
	r, logs := h.replica(shard), h.logs.Load()
	if r == nil || logs == nil {
		return ErrNotFound
	}
	reader, err := h.nh.GetLogReader(shard)
	if err != nil {
		return errors.Join(ErrNotFound, err)
	}
	truncated := func() bool { first, _ := reader.GetRange(); return first > index }
	if !truncated() {
		if err := h.RequestSnapshot(ctx, shard, true, applied-index); err != nil {
			return fmt.Errorf("take a snapshot: %w", err)
		}
	}
	for !truncated() {
		if !pause.For(ctx, truncatePoll) {
			return ctx.Err()
		}
	}
	// Dragonboat removes the rows a moment later. After a restart, it leaves those before its
	// snapshot.
	return logs.RemoveEntriesTo(shard, r.id, index)
}

// EraseLogs removes the truncated entries of all replicas from the log's files. The caller must
// wait for it before calling it again or closing the host.
func (h *Host) EraseLogs(ctx context.Context) error {
	logs := h.logs.Load()
	if logs == nil {
		return ErrStopped
	}
	return logs.Erase(ctx)
}
