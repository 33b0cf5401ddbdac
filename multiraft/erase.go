package multiraft

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// truncatePoll is the longest pause between checks whether Dragonboat has truncated the log.
const truncatePoll = 10 * time.Millisecond

// TruncateLog removes the entries before the given index from the log of the local replica. The
// last argument is the replica's applied index. A follower that lacks the removed entries then
// needs a snapshot.
//
// If those entries are still in the log, TruncateLog has to take a new snapshot. It fails with
// ErrRejected if no entry has been applied since the last snapshot, because Dragonboat then refuses
// to take another one.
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
		if r.holds.floor() < index {
			return errors.New("a replica that is being copied still needs the entries")
		}
		if err := h.RequestSnapshot(ctx, shard, true, applied-index); err != nil {
			return fmt.Errorf("take a snapshot: %w", err)
		}
	}
	for delay := timeutil.NewBackoff(time.Millisecond, truncatePoll); !truncated(); {
		// Dragonboat truncates the log in the replica's next step, which is far off for an idle
		// one. This request causes a step even if it is rejected.
		_, _ = h.nh.RequestCompaction(shard, r.id)
		if !delay.Wait(ctx) {
			return ctx.Err()
		}
	}
	// Delete the entries from the log store now, instead of leaving that to Dragonboat. Dragonboat
	// deletes them only a moment later. And after a restart, it does not delete the entries that
	// precede its snapshot at all.
	return logs.RemoveEntriesTo(shard, r.id, index)
}

// EraseLogs physically removes the truncated entries of all replicas from the files of the Raft
// log. The caller must wait for it to return before calling it again or closing the host.
func (h *Host) EraseLogs(ctx context.Context) error {
	logs := h.logs.Load()
	if logs == nil {
		return ErrStopped
	}
	return logs.Erase(ctx)
}
