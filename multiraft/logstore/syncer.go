package logstore

import (
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/process"
)

const (
	// slowSync is the duration of a sync from which step workers leave syncing to the syncer. On
	// a faster disk, the extra goroutine would cost more than it saves.
	slowSync = 500 * time.Microsecond
	// maxQueuedWrites and maxSyncStall limit how far step workers run ahead of the disk. A leader
	// with a stalled disk thus stops sending heartbeats, and another replica takes over.
	maxQueuedWrites = 1024
	maxSyncStall    = 200 * time.Millisecond

	// While several step workers write, a sync is delayed by 1/gatherDivisor of its duration, at
	// most by maxGather. The shards of one commit group then share it, whichever worker steps them.
	gatherDivisor = 16
	maxGather     = time.Millisecond
	// gatherWrites is how many consecutive writes of one worker end these delays.
	gatherWrites = 4
	// gatherYields limits a delay where the clock does not advance, as in the simulator.
	gatherYields = 2000
)

// syncer syncs the writes of all step workers on a slow disk. There is one write-ahead log, so a
// sync covers every write that was made before it began.
type syncer struct {
	s       *Store
	running sync.WaitGroup

	mu struct {
		sync.Mutex
		// queue has the writes that wait for the next sync. active is set while run is running.
		queue  []unsyncedWrite
		active bool
		// worker made the last write. gather counts down from its first write after another's.
		worker uint64
		gather int
	}
}

// unsyncedWrite is a batch that is in the write-ahead log's buffer.
type unsyncedWrite struct {
	// lineage is the version of the lineage table in the batch.
	lineage uint64
	// done gets the result of the sync. It is nil for a background write, which has appends.
	done    chan error
	appends []leaderAppend
}

// slow reports whether writes should go through the syncer.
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
	behind := y.mu.active && (len(y.mu.queue) >= maxQueuedWrites || y.s.commits.Stands() >= maxSyncStall)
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
				process.End(y.s.opts.Logger, y.s.opts.Fatal, err)
			}
			for _, a := range w.appends {
				a.synced()
			}
		}
	}
}

// next takes the writes of the next sync. If there are none, run must return.
func (y *syncer) next() (writes []unsyncedWrite) {
	y.mu.Lock()
	defer y.mu.Unlock()
	if y.mu.gather > 0 && len(y.mu.queue) > 0 {
		y.mu.Unlock()
		// Timers are too coarse for this delay.
		end := time.Now().Add(min(time.Duration(y.s.quickest.Load())/gatherDivisor, maxGather))
		for i := 0; i < gatherYields && time.Now().Before(end); i++ {
			process.Yield()
		}
		y.mu.Lock()
	}
	writes, y.mu.queue = y.mu.queue, nil
	y.mu.active = len(writes) > 0
	return writes
}
