package mvcc

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// compactionSlots limits the number of concurrent Pebble compactions across all databases of a
// member. Pebble's own scheduler cannot do that: it serves a single database, and needs a goroutine
// and a ticker for each.
//
// A database that requests a slot (TrySchedule) is marked as waiting. A single goroutine grants the
// next free slot to the waiting database with the most urgent compaction. It skips compactions that
// [compactionPacer] is still delaying, and those that yield to a congested disk ([dbSlots.yields]).
//
// Pebble calls TrySchedule under its own locks. To avoid a deadlock, the scheduler never calls a
// database while it holds mu. The exception is GetAllowedWithoutPermission, which takes no lock.
type compactionSlots struct {
	limit int
	// neverDelay makes compactions start as soon as a slot is free, without pacing and without
	// pauses for splits. It is set if the limit on open tables is too low to let tables accumulate.
	neverDelay bool
	poke       chan struct{}
	quit       chan struct{}
	done       chan struct{}

	mu struct {
		sync.Mutex
		running int
		dbs     []*dbSlots
		// rested is when compactions were last paused for a split.
		rested time.Time
		// congested is the argument of [Engine.YieldDisk], or nil.
		congested func() bool
		// busySince is when running last rose from 0. On a congested disk, the next compaction
		// waits until yieldUntil.
		busySince, yieldUntil time.Time
	}
}

const (
	// pauseDuration is how long new compactions are paused while a split creates the child shard's
	// store (Seed).
	pauseDuration = time.Second
	// minPauseInterval is the minimum interval between pauses, so that frequent splits cannot
	// starve compactions.
	minPauseInterval = 10 * time.Second
	// failurePause is how long a database starts no compaction after one has failed. Pebble would
	// retry it at once, and a compaction of a missing or corrupt table fails every time.
	failurePause = time.Second
	// maxYield limits the rest between two compactions on a congested disk.
	maxYield = 10 * time.Second
)

// YieldDisk slows down Pebble's compactions whenever congested returns true. The function must not
// block or use the engine.
func (e *Engine) YieldDisk(congested func() bool) {
	e.scheduler.mu.Lock()
	defer e.scheduler.mu.Unlock()
	e.scheduler.mu.congested = congested
}

// yields reports whether the database's next compaction must wait for a congested disk. Compactions
// then run one at a time, for half of the time. A database with many layers never yields, because
// Pebble would finally stall its writes.
func (d *dbSlots) yields() bool {
	c := d.slots
	c.mu.Lock()
	congested, taken := c.mu.congested, c.mu.running > 0 || time.Now().Before(c.mu.yieldUntil)
	c.mu.Unlock()
	return taken && congested != nil && congested() && d.pacer.metrics != nil && !d.pacer.full(d.pacer.metrics())
}

// rest pauses new compactions for pauseDuration, unless a pause began within the last
// minPauseInterval.
func (c *compactionSlots) rest() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := time.Now(); !c.neverDelay && now.Sub(c.mu.rested) >= minPauseInterval {
		c.mu.rested = now
	}
}

// freeLocked reports whether a slot is free and compactions are not paused.
func (c *compactionSlots) freeLocked() bool {
	return c.mu.running < c.limit && time.Since(c.mu.rested) >= pauseDuration
}

// regrantInterval is how often the scheduler polls the databases that wait for a compaction slot.
// Polling is needed because Pebble can raise a database's limit on concurrent compactions without
// notifying the scheduler.
const regrantInterval = 200 * time.Millisecond

func newCompactionSlots(limit int) *compactionSlots {
	c := &compactionSlots{
		limit: limit,
		poke:  make(chan struct{}, 1),
		quit:  make(chan struct{}),
		done:  make(chan struct{}),
	}
	go c.grantLoop()
	return c
}

// close stops the granting goroutine. All databases must already be closed.
func (c *compactionSlots) close() {
	close(c.quit)
	<-c.done
}

// forDB returns the scheduler for a database that is about to be opened.
func (c *compactionSlots) forDB() *dbSlots {
	d := &dbSlots{slots: c}
	d.idle.L = &c.mu
	return d
}

func (c *compactionSlots) wake() {
	select {
	case c.poke <- struct{}{}:
	default:
	}
}

func (c *compactionSlots) grantLoop() {
	defer close(c.done)
	t := time.NewTimer(regrantInterval)
	defer t.Stop()
	for {
		select {
		case <-c.quit:
			return
		case <-c.poke:
		case <-t.C:
		}
		for c.grantOne() {
		}
		// If no database is waiting, sleep until TrySchedule wakes the loop.
		if next := c.nextPoll(); next > 0 {
			t.Reset(next)
		}
	}
}

// nextPoll returns the time until the waiting databases should be polled, or 0 if none is waiting.
func (c *compactionSlots) nextPoll() (next time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range c.mu.dbs {
		if !d.waiting {
			continue
		}
		if t := max(time.Until(d.later), regrantInterval); next == 0 || t < next {
			next = t
		}
	}
	return next
}

// grantOne gives one free slot to the most urgent waiting database, and reports whether the caller
// should call it again.
func (c *compactionSlots) grantOne() bool {
	var best *dbSlots
	var urgency pebble.WaitingCompaction
	for _, d := range c.candidates() {
		waiting, w := d.db.GetWaitingCompaction()
		if waiting {
			d.setWaiting()
		}
		if !d.due(waiting, w) || d.yields() || (best != nil && !moreUrgent(w, urgency)) {
			d.leave()
			continue
		}
		if best != nil {
			best.leave()
		}
		best, urgency = d, w
	}
	if best == nil {
		return false
	}
	defer best.leave()
	if !best.acquire() {
		return false
	}
	if !best.db.Schedule(best) {
		best.Done()
	}
	return true
}

func moreUrgent(a, b pebble.WaitingCompaction) bool {
	if a.Optional != b.Optional {
		return !a.Optional
	}
	if a.Priority != b.Priority {
		return a.Priority > b.Priority
	}
	return a.Score > b.Score
}

// candidates returns the databases that are waiting for a compaction slot and may run another
// compaction. It returns nil if no slot is free. The caller must call [dbSlots.leave] on each of
// them, and Unregister blocks until then.
//
// candidates clears each database's waiting flag before the caller queries that database. A
// concurrent TrySchedule therefore sets the flag again, and its request is not lost.
func (c *compactionSlots) candidates() []*dbSlots {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.freeLocked() {
		return nil
	}
	var all []*dbSlots
	now := time.Now()
	for _, d := range c.mu.dbs {
		if d.waiting && !now.Before(d.later) && d.mayRunLocked() {
			d.waiting = false
			d.calls++
			all = append(all, d)
		}
	}
	return all
}

// dbSlots is one database's handle on the shared slots. Its fields are guarded by slots.mu.
type dbSlots struct {
	slots   *compactionSlots
	db      pebble.DBForCompaction
	running int
	// waiting is set when the database was denied a compaction slot. If its compaction is being
	// delayed, the scheduler skips the database until the time in the field later. A flush, or a
	// large enough number of reads, resets that time.
	waiting bool
	later   time.Time
	// failed is when a compaction last failed.
	failed time.Time
	// news is incremented for each flush or read that may have made a delayed compaction due.
	news uint64
	// busy is set when a delayed compaction becomes due. While it is set, the database's
	// compactions are not delayed. It is cleared when nothing is left to compact.
	busy bool
	// hurried counts the callers that are waiting for the database's compactions. While it is
	// positive, compactions are not delayed.
	hurried int
	pacer   compactionPacer
	// valueBytes caches the size of the values in the database's blob files; see noteValueBytes.
	// The cache is needed because Pebble asks for the value separation policy while it holds a lock
	// under which its metrics cannot be read. valueBytes is not guarded by slots.mu.
	valueBytes atomic.Int64
	// extraValueFiles is set before the database is opened; see [layout.extraValueFiles].
	extraValueFiles int64
	// calls counts the scheduler's calls into the Pebble database that are in progress.
	calls  int
	idle   sync.Cond
	closed bool
}

var (
	_ pebble.CompactionScheduler   = (*dbSlots)(nil)
	_ pebble.CompactionGrantHandle = (*dbSlots)(nil)
)

// measuredDB extends pebble.DBForCompaction.
//
// Without it, compactions are never delayed.
type measuredDB interface{ Metrics() *pebble.Metrics }

var _ measuredDB = (*pebble.DB)(nil)

// Register implements pebble.CompactionScheduler.
func (d *dbSlots) Register(_ int, db pebble.DBForCompaction) {
	d.slots.mu.Lock()
	defer d.slots.mu.Unlock()
	d.db = db
	if m, ok := db.(measuredDB); ok && !d.slots.neverDelay {
		d.pacer.metrics = m.Metrics
	}
	d.pacer.flushed.Store(timeutil.MonoNow())
	d.pacer.reset()
	d.slots.mu.dbs = append(d.slots.mu.dbs, d)
}

// flushed notes that a memtable was flushed. It is called under pebble's locks.
func (d *dbSlots) flushed() {
	d.pacer.flushed.Store(timeutil.MonoNow())
	if !d.reconsider() {
		d.pacer.reset()
	}
}

// ended notes the result of a compaction. It is called under pebble's locks.
func (d *dbSlots) ended(err error) {
	if err == nil || errors.Is(err, pebble.ErrCancelledCompaction) {
		return
	}
	d.slots.mu.Lock()
	defer d.slots.mu.Unlock()
	d.failed = time.Now()
}

// read records the cost of a read, in iterator steps. Once reads have cost enough in total, a
// delayed compaction becomes due.
func (d *dbSlots) read(steps int) {
	if d.pacer.read(steps) {
		d.reconsider()
	}
}

// reconsider makes the scheduler check again whether the database's delayed compaction is due. It
// reports whether the database is waiting for a compaction slot.
func (d *dbSlots) reconsider() bool {
	d.slots.mu.Lock()
	defer d.slots.mu.Unlock()
	d.news++
	d.later = time.Time{}
	if d.waiting {
		d.slots.wake()
	}
	return d.waiting
}

// hurry lets the database's compactions start without the delay of compactionPacer, until the
// returned function is called.
func (d *dbSlots) hurry() (done func()) {
	add := func(n int) {
		d.slots.mu.Lock()
		defer d.slots.mu.Unlock()
		d.hurried += n
	}
	add(1)
	d.reconsider()
	return func() { add(-1) }
}

// noteValueBytes stores the total size of the values in the database's blob files in d.valueBytes.
// That size determines how many blob files the store may have before a compaction rewrites their
// values.
//
// The size includes the values that belong to other stores which share the files. A split halves a
// store's own values, but not its number of files. Counting only its own values would therefore
// halve the limit and force a rewrite. The size is scaled up if the database may have extra files.
func (d *dbSlots) noteValueBytes(m *pebble.Metrics) {
	size := int64(m.BlobFiles.ValueSize)
	if compressesWell(m) {
		size *= 1 + d.extraValueFiles
	}
	d.valueBytes.Store(size)
}

// due reports whether the database's next compaction should start now, or be delayed (see
// [compactionPacer]). It returns false if no compaction is waiting.
func (d *dbSlots) due(waiting bool, w pebble.WaitingCompaction) bool {
	if d.pacer.metrics == nil || w.Optional {
		return waiting
	}
	var m *pebble.Metrics
	if waiting {
		m = d.pacer.metrics()
		d.noteValueBytes(m)
	}
	d.slots.mu.Lock()
	busy := (d.busy || d.hurried > 0) && waiting
	d.busy = busy
	news := d.news
	d.slots.mu.Unlock()
	if busy {
		return true
	}
	if !waiting {
		d.pacer.reset()
		return false
	}
	now := time.Now()
	due, left := d.pacer.due(now, m)
	d.slots.mu.Lock()
	defer d.slots.mu.Unlock()
	d.busy = due
	if !due && d.news == news {
		d.later = now.Add(left)
	}
	return due
}

// Unregister implements pebble.CompactionScheduler. After it returns, the scheduler no longer calls
// the database.
func (d *dbSlots) Unregister() {
	d.slots.mu.Lock()
	defer d.slots.mu.Unlock()
	d.closed = true
	if i := slices.Index(d.slots.mu.dbs, d); i >= 0 {
		d.slots.mu.dbs = slices.Delete(d.slots.mu.dbs, i, i+1)
	}
	for d.calls > 0 {
		d.idle.Wait()
	}
}

// TrySchedule implements pebble.CompactionScheduler.
func (d *dbSlots) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	if d.pacer.metrics == nil && d.acquire() {
		return true, d
	}
	d.setWaiting()
	d.slots.wake()
	return false, nil
}

// UpdateGetAllowedWithoutPermission implements pebble.CompactionScheduler.
func (d *dbSlots) UpdateGetAllowedWithoutPermission() { d.slots.wake() }

// Started implements pebble.CompactionGrantHandle.
func (d *dbSlots) Started() {}

// MeasureCPU implements pebble.CompactionGrantHandle.
func (d *dbSlots) MeasureCPU(pebble.CompactionGoroutineKind) {}

// CumulativeStats implements pebble.CompactionGrantHandle.
func (d *dbSlots) CumulativeStats(pebble.CompactionGrantHandleStats) {}

// Done implements pebble.CompactionGrantHandle. It releases the slot of a finished compaction.
func (d *dbSlots) Done() {
	d.slots.mu.Lock()
	d.running--
	// A rest lasts until the next poll at least, which would be out of proportion for short work.
	if d.slots.mu.running--; d.slots.mu.running == 0 {
		if worked := time.Since(d.slots.mu.busySince); worked >= regrantInterval {
			d.slots.mu.yieldUntil = time.Now().Add(min(worked, maxYield))
		}
	}
	d.slots.mu.Unlock()
	d.slots.wake()
}

// mayRunLocked reports whether the database may start another compaction if a slot is free.
func (d *dbSlots) mayRunLocked() bool {
	return d.running < d.db.GetAllowedWithoutPermission() && time.Since(d.failed) >= failurePause
}

func (d *dbSlots) acquire() bool {
	d.slots.mu.Lock()
	defer d.slots.mu.Unlock()
	if d.closed || !d.slots.freeLocked() || !d.mayRunLocked() {
		return false
	}
	d.running++
	if d.slots.mu.running++; d.slots.mu.running == 1 {
		d.slots.mu.busySince = time.Now()
	}
	return true
}

func (d *dbSlots) setWaiting() {
	d.slots.mu.Lock()
	defer d.slots.mu.Unlock()
	d.waiting = true
}

func (d *dbSlots) leave() {
	d.slots.mu.Lock()
	defer d.slots.mu.Unlock()
	if d.calls--; d.calls == 0 {
		d.idle.Broadcast()
	}
}
