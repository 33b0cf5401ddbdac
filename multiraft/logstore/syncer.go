package logstore

import (
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/pressure"
)

const (
	// slowSync is the sync duration at which a disk counts as slow. On a slow disk, the step
	// workers leave syncing to a separate goroutine (syncer). On a faster disk, that goroutine
	// would cost more than it saves.
	slowSync = 500 * time.Microsecond
	// A step worker blocks once maxQueuedWrites writes wait for a sync, or once the disk has made
	// no progress for maxSyncStall. That includes a worker with nothing to write, on a disk of any
	// speed. A member with a hung disk thus stops sending heartbeats in all its groups at once, and
	// other replicas take them over together, and not one by one as each is written.
	maxQueuedWrites = 1024
	maxSyncStall    = 200 * time.Millisecond

	// While several step workers are writing, each sync is delayed so that it can cover more
	// writes. The delay is the duration of a sync divided by gatherDivisor, and at most maxGather.
	// Shards that take part in the same cross-shard commit then share one sync, even if different
	// workers run those shards.
	gatherDivisor = 16
	maxGather     = time.Millisecond
	// gatherWrites decides when to stop delaying syncs. A sync is delayed briefly so that it can
	// cover the writes of several step workers. The delay is skipped once a single worker has made
	// this many writes in a row.
	gatherWrites = 4
	// gatherYields limits the iterations of the busy loop that delays a sync. The limit matters if
	// time does not advance, as in the simulator.
	gatherYields = 2000
)

// syncer syncs the writes of all step workers on a slow disk. There is one write-ahead log, so a
// sync covers every write that was made before it began.
type syncer struct {
	s       *Store
	running sync.WaitGroup

	mu struct {
		sync.Mutex
		// queue holds the writes that wait for the next sync. active is set while the syncer's
		// goroutine is running.
		queue  []unsyncedWrite
		active bool
		// worker is the step worker that made the last write. The field gather is a countdown:
		// while it is positive, each sync is delayed briefly to include the writes of other
		// workers. A write by a different worker resets it to gatherWrites. Another write by the
		// same worker decrements it.
		worker uint64
		gather int
	}
}

// unsyncedWrite is a batch that has been committed to Pebble and waits for the next sync of the
// write-ahead log.
type unsyncedWrite struct {
	// lineage is the version of the lineage table in the batch.
	lineage uint64
	// done receives the result of the sync. It is nil for a background write, for which no caller
	// waits. Such a write lists the leaders' new entries in appends instead.
	done    chan error
	appends []leaderAppend
}

// slow reports whether the disk is slow enough that syncs should run on the syncer's goroutine.
func (y *syncer) slow() bool {
	return !y.s.opts.NoSync && time.Duration(y.s.quickest.Load()) >= slowSync
}

// add queues a write for the next sync.
func (y *syncer) add(w unsyncedWrite, worker uint64) {
	y.mu.Lock()
	defer y.mu.Unlock()
	if y.mu.worker != worker && y.mu.worker != 0 {
		y.mu.gather = gatherWrites
	} else if y.mu.gather > 0 {
		y.mu.gather--
	}
	y.mu.worker, y.mu.queue = worker, append(y.mu.queue, w)
	if !y.mu.active {
		y.mu.active = true
		y.running.Go(y.run)
	}
}

// await returns once all earlier writes are synced.
func (y *syncer) await(lineage, worker uint64) error {
	done := make(chan error, 1)
	y.add(unsyncedWrite{lineage: lineage, done: done}, worker)
	return <-done
}

// throttle blocks a step worker while the disk is too far behind.
func (y *syncer) throttle(worker uint64) error {
	y.mu.Lock()
	behind := len(y.mu.queue) >= maxQueuedWrites || y.s.commits.Stalled() >= maxSyncStall
	y.mu.Unlock()
	if !behind {
		return nil
	}
	return y.await(0, worker)
}

// run syncs until the queue is empty.
func (y *syncer) run() {
	for writes := y.next(); len(writes) > 0; writes = y.next() {
		position, err := y.s.syncLog()
		if err == nil {
			y.s.lineage.synced(position, writes)
		}
		for _, w := range writes {
			switch {
			case w.done != nil:
				w.done <- err
			case err != nil:
				pressure.ExitProcess(y.s.opts.Logger, y.s.opts.Fatal, err)
			}
			for _, a := range w.appends {
				a.synced()
			}
		}
	}
}

// next dequeues the writes that the next sync will cover. If there are none, it marks the syncer as
// inactive, and the run loop must return.
func (y *syncer) next() (writes []unsyncedWrite) {
	y.mu.Lock()
	defer y.mu.Unlock()
	if y.mu.gather > 0 && len(y.mu.queue) > 0 {
		y.mu.Unlock()
		// Wait briefly for the writes of other workers. Yield in a loop, because timers are too
		// coarse for such a short delay.
		end := time.Now().Add(min(time.Duration(y.s.quickest.Load())/gatherDivisor, maxGather))
		for i := 0; i < gatherYields && time.Now().Before(end); i++ {
			pressure.Yield()
		}
		y.mu.Lock()
	}
	writes, y.mu.queue = y.mu.queue, nil
	y.mu.active = len(writes) > 0
	return writes
}
