package watch

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// group delivers events to watchers that advance together. The group's position is the revision up
// to which it has delivered events. All of its active watchers have received exactly the events up
// to that position. There are two kinds of group.
//
// A live group has the watchers whose ranges overlap the same segments. It delivers events from
// memory in revision order, up to the lowest resolved revision of its segments. There is one live
// group per extent (the combined span of those segments).
//
// A cohort, or catch-up group, has the lagging watchers of one span. It reads history from memory
// or disk in chunks, and hands its watchers over to the live group of their extent once it has
// caught up.
//
// Invariants, under mu:
//
//  1. The position never decreases.
//  2. An active watcher has received all events of its span in (its start, position], and none
//     above the position. A future watcher starts above the position, and has received nothing from
//     its start on.
//  3. A watcher that cannot accept an event leaves the group before the position moves past that
//     event.
//
// Every build checks invariant 1 (Hub.fail), and assertions check the bounds of invariant 2.
// TestHubMatchesReferenceModel and the test script testdata/slow check that no event is missing
// (invariants 2 and 3).
//
// The alternative of one position per watch behind a global sorter was rejected: every watch would
// wait for every shard, and the cost of an event would grow with the number of watches.
type group struct {
	hub  *Hub
	live bool
	// span is the group's key range. For a live group, it is the combined span of the group's
	// segments. For a catch-up group (cohort), it is the span that the watchers watch.
	span keyspace.Span
	task *task
	// pos is the revision up to which events were delivered. It changes only under mu.
	pos atomic.Int64
	// bulk is set if a catch-up group's last read of history stopped before the requested revision,
	// so that more history remains. Only the group's task uses it.
	bulk bool
	// batches is also used only by the group's task.
	batches batchSizer

	mu struct {
		sync.Mutex
		dead     bool
		topology *topology
		segments []*segment
		active   *index
		futures  futures
		// These fields track buffered events that the group cannot deliver yet, because another
		// segment lags. The field scanned holds, for each segment, the revision up to which such
		// events have been checked against the watchers' key ranges. The field pending is the
		// highest revision of such an event that a watcher wants.
		scanned []int64
		pending int64
		// awaited is the most recent revision for which the group waited on the local replicas,
		// instead of querying the shard owners (see [revisionTracker.await]).
		awaited  int64
		feedWait feedWait
		waiters  []waiter
		// blind is set if some watchers of this catch-up group came from a live group that could
		// not read their previous values (prev_kv). The catch-up group must then deliver some
		// history before it moves its watchers to the live group. Otherwise the live group would
		// send them straight back.
		blind      bool
		headerWait headerWait
		// reader holds the history that a catch-up group has read but not delivered. It may be nil.
		reader *historyReader
		// touched is a buffer that deliverLocked reuses, to collect the index nodes that match the
		// events.
		touched []*node
	}
}

// waiter is a stream with a pending progress notification, which waits for the group to deliver all
// events up to rev.
type waiter struct {
	rev    int64
	stream *Stream
}

func (h *Hub) newGroup(live bool, span keyspace.Span) *group {
	g := &group{hub: h, live: live, span: span}
	g.mu.active = newIndex()
	if live {
		g.task = h.live.newTask(g.runLive)
	} else {
		g.task = h.history.newTask(g.runCohort)
	}
	h.interest.Add(1)
	return g
}

// followLocked subscribes the group to the segments that cover its span in the topology t. For a
// live group, it removes and returns the watchers whose ranges no longer map to the group's span,
// so that the caller can attach them to another group.
func (g *group) followLocked(t *topology) (movers []*watcher) {
	if g.mu.topology == t {
		return nil
	}
	segs := t.covering(g.span)
	for _, s := range segs {
		if !slices.Contains(g.mu.segments, s) {
			s.subscribe(g.task)
			g.hub.feeds.want(s)
		}
	}
	for _, s := range g.mu.segments {
		if !slices.Contains(segs, s) {
			s.unsubscribe(g.task)
			g.hub.feeds.unwant(s)
		}
	}
	g.mu.topology, g.mu.segments = t, segs
	g.mu.scanned, g.mu.pending = make([]int64, len(segs)), 0
	if !g.live {
		return nil
	}
	g.eachLocked(func(w *watcher) {
		if !t.extent(w.span).Equal(g.span) {
			movers = append(movers, w)
		}
	})
	for _, w := range movers {
		g.takeLocked(w)
	}
	return movers
}

// eachLocked calls fn with every watcher; fn must not add or remove any.
func (g *group) eachLocked(fn func(*watcher)) {
	g.mu.active.each(fn)
	for _, w := range g.mu.futures {
		fn(w)
	}
}

func (g *group) emptyLocked() bool { return g.mu.active.size == 0 && len(g.mu.futures) == 0 }

// joinLocked adds a watcher to the group, unless the watcher was canceled. w.next must be above the
// last revision that the group has delivered.
func (g *group) joinLocked(w *watcher) {
	if w.next <= g.pos.Load() {
		g.hub.fail(fmt.Errorf("watch %d at revision %d joins a group at %d", w.id, w.next, g.pos.Load()))
	}
	w.group.Store(g)
	if w.canceled.Load() {
		w.group.Store(nil)
		return
	}
	if g.emptyLocked() && w.next < w.born {
		g.mu.headerWait = headerWait{first: w.next, born: w.born}
	}
	if w.next == g.pos.Load()+1 {
		g.mu.active.add(w)
	} else {
		g.mu.futures.add(w)
	}
	// Forget which buffered, undelivered events have been matched against the watchers. An event
	// that matched no watcher so far may match the new watcher.
	clear(g.mu.scanned)
}

// takeLocked removes a watcher from the group, and leaves in w.next the first revision that the
// watcher has not received. It returns false if the watcher is not in the group.
func (g *group) takeLocked(w *watcher) bool {
	switch {
	case w.group.Load() != g:
		return false
	case g.mu.active.remove(w):
		w.next = g.pos.Load() + 1
	case g.mu.futures.remove(w):
	default:
		return false
	}
	w.group.Store(nil)
	return true
}

// detach removes a canceled watcher from its group.
func (h *Hub) detach(w *watcher) {
	for {
		g := w.group.Load()
		if g == nil {
			// The watcher is in no group: it is stalled on its stream, or is being moved between
			// groups. The stream or task that holds it will see that it is canceled and drop it.
			return
		}
		g.mu.Lock()
		taken := g.takeLocked(w)
		empty := g.emptyLocked()
		g.mu.Unlock()
		if empty {
			g.task.wake()
		}
		if taken {
			return
		}
	}
}

// activateLocked starts to deliver events to the watchers that were waiting for their start
// revision (g.mu.futures), if the group has now reached it.
func (g *group) activateLocked() {
	pos := g.pos.Load()
	for len(g.mu.futures) > 0 && g.mu.futures[0].next <= pos+1 {
		g.mu.active.add(g.mu.futures.pop())
	}
}

// nearestLocked returns the lowest revision at which one of the group's waiting watchers starts, or
// math.MaxInt64 if no watcher is waiting for its start revision.
func (g *group) nearestLocked() int64 {
	if len(g.mu.futures) == 0 {
		return math.MaxInt64
	}
	return g.mu.futures[0].next
}

// advanceLocked records that the group has delivered all events up to rev. It returns the streams
// that were waiting for that revision to send a progress notification.
func (g *group) advanceLocked(rev int64) (reached []*Stream) {
	if rev < g.pos.Load() {
		g.hub.fail(fmt.Errorf("watch group over %v would go back from revision %d to %d", g.span, g.pos.Load(), rev))
	}
	if invariants.Enabled {
		invariants.Assert(rev < g.nearestLocked(), "watch: position %d skips the start of a watch at %d", rev, g.nearestLocked())
	}
	g.pos.Store(rev)
	g.activateLocked()
	left := g.mu.waiters[:0]
	for _, x := range g.mu.waiters {
		if x.rev <= rev {
			reached = append(reached, x.stream)
		} else {
			left = append(left, x)
		}
	}
	clear(g.mu.waiters[len(left):])
	g.mu.waiters = left
	return reached
}

// await registers the stream s, so that its pending progress notifications are checked again
// (checkProgress) when the group has delivered revision rev. It returns false if the group has
// already delivered rev or has shut down.
func (g *group) await(rev int64, s *Stream) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.dead || g.pos.Load() >= rev {
		return false
	}
	for i := range g.mu.waiters {
		if g.mu.waiters[i].stream == s {
			g.mu.waiters[i].rev = min(g.mu.waiters[i].rev, rev)
			g.task.wake()
			return true
		}
	}
	g.mu.waiters = append(g.mu.waiters, waiter{rev, s})
	g.task.wake()
	return true
}

// deliverLocked passes entries to the active watchers. The entries are all events up to revision
// upto, in order. A watcher that cannot receive them is removed from the group and returned: in
// refused if its stream's send queue is full, and in blind if the previous values (prev_kv) that it
// needs cannot be read.
func (g *group) deliverLocked(entries []*entry, upto int64) (refused, blind []*watcher) {
	if invariants.Enabled {
		g.checkDeliveryLocked(entries, upto)
	}
	touched := g.mu.touched[:0]
	for _, e := range entries {
		g.mu.active.visit(e.key, func(n *node) {
			if len(n.pending) == 0 {
				touched = append(touched, n)
			}
			n.pending = append(n.pending, e)
		})
	}
	reader := prevReader{hub: g.hub}
	defer reader.close()
	for _, n := range touched {
		if err := reader.fill(n); err != nil {
			g.hub.log.Debug("cannot read previous values for watches; trying again from history", zap.Error(err))
			n.each(func(w *watcher) {
				if w.mask&withPrev != 0 {
					blind = append(blind, w)
				}
			})
		}
	}
	for _, w := range blind {
		g.takeLocked(w)
	}
	for i, n := range touched {
		b := batches{entries: n.pending, compacted: g.hub.compacted.Load()}
		for _, set := range n.sets {
			refused = append(refused, set.stream.deliver(set.watchers, &b, upto, g.live)...)
		}
		clear(n.pending)
		n.pending = n.pending[:0]
		touched[i] = nil
	}
	g.mu.touched = touched[:0]
	for _, w := range refused {
		g.takeLocked(w)
	}
	return refused, blind
}

// stallAll suspends watchers whose send queues were full. Each watcher waits on its stream until
// the queue has drained.
func stallAll(refused []*watcher) {
	for len(refused) > 0 {
		s, n := refused[0].stream, 1
		for n < len(refused) && refused[n].stream == s {
			n++
		}
		s.stall(refused[:n])
		refused = refused[n:]
	}
}

// retire removes the group from the hub if it has no watchers. The group's task may still run
// afterward, and then returns because g.mu.dead is set.
func (g *group) retire() {
	h := g.hub
	h.groups.Lock()
	defer h.groups.Unlock()
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.emptyLocked() {
		g.dieLocked()
	}
}

// dieLocked shuts the group down: it removes the group from the hub, and unsubscribes it from its
// segments. The caller holds the lock Hub.groups.
func (g *group) dieLocked() {
	if g.mu.dead {
		return
	}
	g.mu.dead = true
	g.detachReaderLocked().close()
	h, key := g.hub, keyOf(g.span)
	if g.live {
		delete(h.groups.live, key)
	} else {
		h.dropCohortLocked(key, g)
	}
	for _, s := range g.mu.segments {
		s.unsubscribe(g.task)
		h.feeds.unwant(s)
	}
	g.mu.segments = nil
	h.interest.Add(-1)
}
