package multiraft

import (
	"context"
	"errors"
	"math"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/logstore"
)

// Size limits of the Raft logs.
//
// At startup, a replica reads its log from the last snapshot on, although its state machine already
// contains most of those entries. One step worker does that for all replicas, one after another.
// Config.SnapshotEntries does not limit this work, because one entry can hold hundreds of writes.
// So when all logs together have grown by Config.SnapshotBytes, the replica with the largest log
// takes a snapshot. A snapshot costs several syncs, so logs below minCompactBytes are left alone.
//
// A snapshot also flushes the replica's store, and small flushes of large values are expensive (see
// BenchmarkGrow in package mvcc). With dozens of shards, the shared limit would keep each log
// small, so such flushes would slow down puts. A log of large entries may therefore always grow to
// a ninth of Config.SnapshotBytes, as long as all logs together stay within a higher total limit.
//
// The entries retained for lagging followers are limited in bytes too. Config.CompactionOverhead
// limits only their number, and that many large entries can take a gigabyte. A follower that is
// further behind gets a snapshot.

const (
	// The log entries that all replicas together retain for lagging followers are limited to
	// retainedFactor times Config.SnapshotBytes. Each replica may still retain minRetainedBytes.
	retainedFactor   = 2
	minRetainedBytes = 4 << 20
	minCompactBytes  = 1 << 20
	// A log of large entries is compacted later than other logs. That applies if its entries
	// average at least largeEntryBytes, and all logs together are below largeLogsFactor *
	// Config.SnapshotBytes. Such a log may grow to Config.SnapshotBytes / largeLogDivisor.
	//
	// By default, that size is a little less than what a 4 MiB memtable holds. If the log grew
	// larger, the memtable would fill up and be flushed just before each snapshot. The snapshot
	// would then flush a second, almost empty memtable.
	largeEntryBytes = 8 << 10
	largeLogDivisor = 9
	largeLogsFactor = 4
	// compactTimeout is how long one snapshot may take.
	compactTimeout = time.Minute
	// compactBackoff is the pause after a failed snapshot.
	compactBackoff = time.Second
)

// compactor takes snapshots to limit the total size of the Raft logs of all replicas on a host.
type compactor struct {
	h        *Host
	minBytes int64
	// threshold is the total log size, in bytes, above which the check method wakes the compactor's
	// goroutine.
	threshold atomic.Int64
	wake      chan struct{}
	// scheduled queues the replicas whose periodic snapshot is due.
	scheduled chan *replica
}

func newCompactor(h *Host) *compactor {
	c := &compactor{h: h, minBytes: min(minCompactBytes, h.cfg.SnapshotBytes), wake: make(chan struct{}, 1),
		scheduled: make(chan *replica, maxScheduled)}
	c.threshold.Store(h.cfg.SnapshotBytes)
	return c
}

// bytes returns the total size of the log entries that no snapshot covers. A restart would have to
// read these entries.
func (c *compactor) bytes() int64 {
	if logs := c.h.logs.Load(); logs != nil {
		return logs.UnsavedBytes()
	}
	return 0
}

// check wakes the compactor if the Raft logs have outgrown the threshold. The apply workers call it
// after each batch of entries.
func (c *compactor) check() {
	if c.bytes() <= c.threshold.Load() {
		return
	}
	syncutil.Wake(c.wake)
}

// run compacts one log at a time until the host closes.
func (c *compactor) run() {
	for {
		select {
		case <-c.h.ctx.Done():
			return
		case <-c.wake:
			c.compact()
		}
	}
}

// compact takes snapshots until the logs are within the limit, or no log is large enough.
func (c *compactor) compact() {
	for c.h.ctx.Err() == nil && c.bytes() > c.h.cfg.SnapshotBytes {
		before := c.bytes()
		if !c.compactLongest() || c.bytes() >= before {
			c.threshold.Store(c.bytes() + c.minBytes)
			return
		}
	}
	c.threshold.Store(c.h.cfg.SnapshotBytes)
}

// retained returns how many entries to retain for lagging followers, given their average size.
func (c *compactor) retained(of logstore.Unsaved) uint64 {
	// Count the replicas, starting at -1 to leave out the placement group, whose log is short.
	replicas := int64(-1)
	c.h.replicas.Range(func(any, any) bool {
		replicas++
		return true
	})
	limit := max(retainedFactor*c.h.cfg.SnapshotBytes/max(replicas, 1), min(minRetainedBytes, retainedFactor*c.h.cfg.SnapshotBytes))
	return min(c.h.cfg.CompactionOverhead, uint64(limit)*of.Entries/uint64(max(of.Bytes, 1)))
}

// worthCompacting reports whether the longest Raft log is large enough to justify a snapshot. It
// assumes that total, the size of all logs, already exceeds limit.
func worthCompacting(longest logstore.Unsaved, total, limit int64) bool {
	if longest.Bytes < min(minCompactBytes, limit) {
		return false
	}
	large := longest.Bytes >= int64(longest.Entries)*largeEntryBytes
	return !large || longest.Bytes >= limit/largeLogDivisor || total/largeLogsFactor >= limit
}

// compactLongest makes the replica with the longest log take a snapshot, and reports success.
func (c *compactor) compactLongest() bool {
	var r *replica
	longest := c.h.logs.Load().MostUnsaved(func(shard, id uint64) bool {
		of := c.h.replica(shard)
		if of == nil || of.id != id || !of.ready.Load() || of.failed.Load() || of.streaming.Load() {
			return false
		}
		r = of
		return true
	})
	if !worthCompacting(longest, c.bytes(), c.h.cfg.SnapshotBytes) {
		return false
	}
	return c.snapshot(r, c.retained(longest))
}

// snapshot makes a replica take a snapshot, and reports success. If the snapshot's sync will block
// Apply, it flushes the state machine first, so that the sync is short.
func (c *compactor) snapshot(r *replica, overhead uint64) bool {
	if m := r.machine.Load(); m != nil && !m.defersSync() {
		r.flush()
	}
	c.h.cfg.AwaitSnapshotSpace() // the snapshot would wait for disk space while it blocks Apply
	ctx, cancel := context.WithTimeout(r.ctx, compactTimeout)
	defer cancel()
	err := c.h.RequestSnapshot(ctx, r.shard, true, overhead)
	switch {
	case err == nil:
		return true
	case r.ctx.Err() != nil, errors.Is(err, ErrStopped), errors.Is(err, ErrNotFound), errors.Is(err, ErrRejected):
		return false
	}
	c.h.log.Warn("could not truncate a raft log", zap.Uint64("shard", r.shard), zap.Uint64("replica", r.id), zap.Error(err))
	timeutil.Sleep(c.h.ctx, compactBackoff)
	return false
}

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
			if r.ctx.Err() == nil && !r.failed.Load() {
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
