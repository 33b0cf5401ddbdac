package mvcc

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/internal/syncutil"
)

// idleCheckInterval is how often idle stores are checked for background work.
const idleCheckInterval = 250 * time.Millisecond

// maintenancePace returns the pace of maintenance whose backlog has the given age. Its share under
// pressure grows with that age. Otherwise a busy member might never finish the work, and the
// backlog would cost more than doing it.
func maintenancePace(backlog time.Duration) pressure.Pace {
	const least, most, fullSpeedAfter = 1.0 / 6, 0.8, 3 * time.Minute
	busy := min(least+(most-least)*float64(backlog)/float64(fullSpeedAfter), most)
	return pressure.Pace{Idle: most, Busy: busy, MinRest: time.Millisecond, MaxRest: 500 * time.Millisecond}
}

// background runs an engine's maintenance, one step of one store at a time. It garbage-collects
// history, updates and saves the counters of live keys, and flushes early when the memtables of all
// stores exceed their budget. Two more goroutines reclaim disk space and look for lost files.
type background struct {
	engine *Engine
	// busySince is when the current backlog of work began.
	busySince time.Time
	// poke is signaled when the memtables exceed their budget, and compacted when a store's
	// compaction revision has risen. A physical compaction waits for the work that follows.
	poke, compacted chan struct{}
	ctx             context.Context
	cancel          context.CancelFunc
	wg              sync.WaitGroup
}

func newKeeper(e *Engine) *background {
	k := &background{engine: e, poke: make(chan struct{}, 1), compacted: make(chan struct{}, 1)}
	k.ctx, k.cancel = context.WithCancel(context.Background())
	return k
}

func (k *background) start() {
	k.wg.Go(k.run)
	k.wg.Go(k.reclaimLoop)
	k.wg.Go(k.fileCheckLoop)
}

// stop ends the background work and waits for the current step.
func (k *background) stop() {
	k.cancel()
	k.wg.Wait()
}

func (k *background) run() {
	for round := 0; k.rest(idleCheckInterval, k.compacted); round++ {
		k.busySince = time.Now()
		for busy := true; busy; {
			busy = false
			for _, s := range k.engine.stores() {
				if s.flushedRecently(round) && !k.engine.keepsSpares() {
					s.freeSpareMemtable(time.Now())
				}
				more, ok := k.work(s)
				if !ok {
					return
				}
				busy = busy || more
			}
		}
	}
}

// work runs a step of background maintenance for a store, and then sleeps. Garbage collection loads
// its keys into memory in groups, and work repeats until the current group is finished. more
// reports whether work remains. ok is false on shutdown.
func (k *background) work(s *Store) (more, ok bool) {
	for again := true; again && s.needsWork(); again = s.hasGCGroup() {
		began := time.Now()
		more = k.step(s)
		if !k.rest(maintenancePace(time.Since(k.busySince)).Rest(time.Since(began)), nil) {
			return more, false
		}
	}
	return more, true
}

// rest waits for d or for a signal on wake, and meanwhile starts flushes if the memtable budget is
// exceeded. It returns false on shutdown.
func (k *background) rest(d time.Duration, wake <-chan struct{}) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	for {
		select {
		case <-k.ctx.Done():
			return false
		case <-k.poke:
			k.engine.flushLargest()
		case <-wake:
			return true
		case <-t.C:
			return true
		}
	}
}

// step runs one maintenance step for a store, and reports whether work remains.
func (k *background) step(s *Store) bool {
	err := s.rememberCounts(k.ctx)
	done := true
	if err == nil {
		done, err = s.Collect(k.ctx, CollectLimits{})
	}
	more := !done
	if err == nil {
		var refine bool
		refine, err = s.refineCounters(k.ctx)
		more = more || refine
	}
	switch {
	case err == nil:
		return more
	case errors.Is(err, ErrClosed) || errors.Is(err, context.Canceled):
	case errors.Is(err, ErrCorrupt):
		s.reportCorruption(err)
	default:
		k.engine.log.Warn("background step failed", zap.String("dir", s.dir), zap.Error(err))
	}
	return false
}

// needsWork is a cheap check of whether the store may have background work: garbage collection,
// cleanup of the revision index, or counting keys and saving the counts.
func (s *Store) needsWork() bool {
	g := s.current.Load()
	if g == nil || s.failure() != nil || s.Damage() != nil {
		return false
	}
	return g.collected.Load() < g.published.Load().compact || len(g.sweeps.list()) > 0 ||
		g.counters.needWork() || g.countsDue()
}

// hasGCGroup reports whether garbage collection has loaded a part of the revision index that it has
// not finished processing.
func (s *Store) hasGCGroup() bool {
	g, err := s.acquire()
	if err != nil {
		return false
	}
	defer g.release()
	g.collecting.Lock()
	defer g.collecting.Unlock()
	return !g.gcGroup.empty()
}

// addUnflushed adds n to the number of bytes in memtables. n is negative when they are flushed.
func (e *Engine) addUnflushed(n int64) {
	if e.unflushed.Add(n) > e.opts.MemtableBudget && n > 0 {
		syncutil.Wake(e.keeper.poke)
	}
}

// flushLargest starts flushing the stores with the most memtable bytes, until the remaining stores
// use at most three quarters of the budget.
func (e *Engine) flushLargest() {
	type filled struct {
		store *Store
		bytes int64
	}
	var all []filled
	// Add up the stores' own counts of unflushed bytes instead of using the total, e.unflushed. A
	// flush updates the store's count before the total, so the total can briefly be out of date.
	var left int64
	for _, s := range e.stores() {
		if g := s.current.Load(); g != nil {
			if n := g.unflushed.Load(); n > 0 {
				all = append(all, filled{s, n})
				left += n
			}
		}
	}
	slices.SortFunc(all, func(a, b filled) int { return cmp.Compare(b.bytes, a.bytes) })
	for _, f := range all {
		if left <= e.opts.MemtableBudget/4*3 {
			return
		}
		left -= f.bytes
		f.store.beginFlush()
	}
}

// beginFlush starts a flush without waiting for it.
func (s *Store) beginFlush() {
	g, err := s.acquire()
	if err != nil || s.failure() != nil {
		if err == nil {
			g.release()
		}
		return
	}
	defer g.release()
	writes := g.writes.Load()
	done, err := g.db.AsyncFlush()
	if err != nil {
		s.fail(diskError("flush", err))
		return
	}
	s.engine.keeper.wg.Add(1)
	go func() {
		defer s.engine.keeper.wg.Done()
		select {
		case <-done:
			syncutil.RaiseAtomic(&g.flushed, writes)
		case <-s.failing:
		case <-s.closing:
		}
	}()
}
