package watch

import (
	"errors"
	"math"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/mvcc"
)

const (
	// cohortRetry is how long a catch-up group (cohort) waits before it retries a failed read of
	// history. A timer is needed because nothing else would wake the group.
	cohortRetry = 100 * time.Millisecond
	// joinBytes limits how far, in bytes of events, a catch-up group may be behind the live group
	// when it joins that group. The catch-up group delivers those last events while it holds the
	// live group's lock.
	joinBytes = 256 << 10
)

// runCohort is the task of a catch-up group (cohort). It reads and delivers one chunk of history
// or, once the group has caught up, moves its watchers to the live group.
func (g *group) runCohort() {
	h := g.hub
	var out outcome
	if left, blind := g.prepareCohort(&out); left && (blind || !g.handOver(&out)) {
		g.readOn(&out)
	}
	h.dispatch(&out)
	g.mu.Lock()
	empty := g.emptyLocked() && !g.mu.dead
	g.mu.Unlock()
	if empty {
		g.retire()
	}
}

// prepareCohort prepares a catch-up group for its next read of history. It subscribes the group to
// the current segments, and removes the watchers whose send queues are full. If all remaining
// watchers start at a later revision, it skips ahead to the earliest start revision.
//
// The result left is true if any watcher remains and the group has not paused. The result blind is
// true if some watchers came from a live group that could not read their previous values (prev_kv).
// The group must then deliver some history before they may return to a live group.
func (g *group) prepareCohort(out *outcome) (left, blind bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.dead {
		return false, false
	}
	g.followLocked(g.hub.topology.Load())
	var full []*watcher
	accepts := map[*Stream]bool{}
	g.mu.active.each(func(w *watcher) {
		ok, asked := accepts[w.stream]
		if !asked {
			ok = w.stream.acceptsHistory()
			accepts[w.stream] = ok
		}
		if !ok {
			full = append(full, w)
		}
	})
	if len(full) == 1 && g.pauseLocked(full[0].stream) {
		return false, false
	}
	for _, w := range full {
		g.takeLocked(w)
	}
	out.refused = append(out.refused, full...)
	if g.mu.active.size == 0 && len(g.mu.futures) > 0 {
		g.advanceLocked(g.nearestLocked() - 1)
	}
	return !g.emptyLocked(), g.mu.blind
}

// pauseLocked makes a catch-up group with a single watcher wait until that watcher's stream s has
// room again, and reports whether it did. Stalling the watcher would end the group and discard all
// that it has read ahead, which the continuous backup would cause each time it stores a file.
//
// Clients' watchers always stall, because a client that stops reading must not hold that memory.
func (g *group) pauseLocked(s *Stream) bool {
	if s.stats != &g.hub.inner || g.mu.reader == nil || g.mu.active.size+len(g.mu.futures) > 1 {
		return false
	}
	if !s.paused.CompareAndSwap(nil, g.task) && s.paused.Load() != g.task {
		return false
	}
	if s.acceptsHistory() { // the queue has drained since the caller's check
		g.task.wake()
	}
	return true
}

// handOver moves the watchers of a catch-up group to the live group for their key range, and
// reports whether it did. If the catch-up group is slightly behind, handOver first delivers the
// missing events from memory. It holds the live group's lock meanwhile, so that even a very busy
// live group cannot move further ahead.
func (g *group) handOver(out *outcome) bool {
	h := g.hub
	h.groups.Lock()
	l := h.liveGroupLocked(g.span, g.pos.Load()+1)
	if l == nil {
		h.groups.Unlock()
		return false
	}
	l.mu.Lock()
	h.groups.Unlock()
	g.mu.Lock()
	defer func() {
		g.mu.Unlock()
		l.mu.Unlock()
	}()
	if g.pos.Load() < l.pos.Load() && !g.closeGapLocked(l.pos.Load(), out) {
		return false
	}
	var ws []*watcher
	g.eachLocked(func(w *watcher) { ws = append(ws, w) })
	for _, w := range ws {
		g.takeLocked(w)
		if w.next <= l.pos.Load() {
			// The watcher was still waiting for its start revision, and the live group is already
			// past that revision. Joining the live group would skip events, so attach the watcher
			// to a group afresh.
			out.movers = append(out.movers, w)
			continue
		}
		l.joinLocked(w)
		if w.stream.progressPending.Load() {
			out.reached = append(out.reached, w.stream)
		}
	}
	l.task.wake()
	return true
}

// closeGapLocked brings a catch-up group up to the given revision, which the live group has
// reached, by delivering the missing events from memory. It returns false if those events are not
// in memory or exceed joinBytes.
func (g *group) closeGapLocked(to int64, out *outcome) bool {
	for pos := g.pos.Load(); pos < to; pos = g.pos.Load() {
		held := make([]contents, len(g.mu.segments))
		for i, s := range g.mu.segments {
			held[i] = s.contents()
			if !held[i].covers(pos) || held[i].resolved < to {
				return false
			}
		}
		upto := min(to, g.nearestLocked()-1)
		if exceeds(held, pos, upto-1, joinBytes) {
			return false
		}
		entries, end := nextEntries(held, pos, upto, joinBytes)
		if end < upto {
			return false
		}
		entries, rest, err := fillPrevs(g.hub, entries, g)
		if err != nil || rest != 0 {
			return false
		}
		refused, _ := g.deliverLocked(entries, upto)
		out.refused = append(out.refused, refused...)
		out.reached = append(out.reached, g.advanceLocked(upto)...)
	}
	return true
}

// exceeds reports whether the keys and values of the revisions (pos, to] take more than maxBytes. A
// catch-up group checks this in every step, so it must not merge the events.
func exceeds(held []contents, pos, to int64, maxBytes int) bool {
	for _, v := range held {
		for _, e := range v.between(pos, to) {
			if maxBytes -= e.size(); maxBytes < 0 {
				return true
			}
		}
	}
	return false
}

// readOn reads the next chunk of history for a catch-up group and delivers it. It reads without the
// group's lock. Only the group's own task advances the group's revision, so that revision cannot
// change during the read.
func (g *group) readOn(out *outcome) {
	h := g.hub
	if g.bulk {
		release, err := h.cfg.AwaitTurn(h.ctx)
		if err != nil {
			return // the hub is closing
		}
		defer release()
	}
	g.mu.Lock()
	segs, pos, to := g.mu.segments, g.pos.Load(), g.nearestLocked()-1
	frontier := minResolved(segs)
	waiting := g.awaitsHeaderLocked(frontier, out)
	reader := g.takeReaderLocked()
	g.mu.Unlock()
	defer g.keepReader(reader)
	if waiting {
		return
	}
	if to = min(to, frontier); to <= pos {
		// All events up to the resolved revision were delivered. The segments wake this group when
		// their resolved revision advances.
		return
	}
	entries, upto, err := reader.read(h.ctx, g.span, pos+1, to)
	g.bulk = upto < to
	var compacted *mvcc.CompactedError
	switch {
	case errors.As(err, &compacted):
		if g.compactTo(compacted.CompactRevision) {
			g.task.wake()
		} else {
			h.after(cohortRetry, g.task)
		}
		return
	case err != nil:
		if h.ctx.Err() == nil {
			h.log.Debug("cannot read history for watches; trying again", zap.Stringer("span", g.span),
				zap.Int64("from-revision", pos+1), zap.Error(err))
		}
		h.after(cohortRetry, g.task)
		return
	case upto <= pos:
		// The read made no progress, because a segment's events now come from a replica that lags
		// behind the previous one. A local replica wakes this group when it applies more entries or
		// its shard's owner responds. A remote replica does not wake the group, so also set a
		// timer.
		h.resolve.want(segs, to)
		h.after(cohortRetry, g.task)
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	// A watcher that joined during the read may have its start revision inside the chunk. Deliver
	// only the events before that revision for now.
	if n := g.nearestLocked() - 1; n < upto {
		upto = n
		entries = upTo(entries, upto)
	}
	if upto <= pos {
		g.task.wake()
		return
	}
	filled, rest, err := fillPrevs(h, entries, g)
	switch {
	case errors.Is(err, errPrevsTooLarge):
		out.tooLarge = g.wantingPrevsLocked(upTo(entries, entries[0].rev))
		g.task.wake()
		return
	case rest != 0:
		upto = rest - 1
	case err != nil:
		h.log.Debug("cannot read previous values for watches; trying again", zap.Error(err))
		h.after(cohortRetry, g.task)
		return
	}
	refused, _ := g.deliverLocked(filled, upto)
	out.refused = append(out.refused, refused...)
	out.reached = append(out.reached, g.advanceLocked(upto)...)
	g.mu.blind = false
	g.task.wake()
}

// minResolved returns the lowest resolved revision of the segments.
func minResolved(segs []*segment) int64 {
	upto := int64(math.MaxInt64)
	for _, s := range segs {
		upto = min(upto, s.resolved())
	}
	return upto
}

// compactTo cancels the watchers whose next events were compacted. It returns false if there are
// none.
func (g *group) compactTo(compacted int64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.pos.Load()+1 >= compacted {
		return false
	}
	for _, w := range g.takeActiveLocked() {
		w.stream.compact(w, compacted)
	}
	for len(g.mu.futures) > 0 && g.mu.futures[0].next < compacted {
		w := g.mu.futures[0]
		g.takeLocked(w)
		w.stream.compact(w, compacted)
	}
	return true
}
