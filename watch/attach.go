package watch

import (
	"math"
	"slices"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// cohortSlack is how many revisions a watcher may be ahead of a cohort (a group of watchers that
// catch up on history together) and still join it.
const cohortSlack = 1000

// attach adds a watcher that is in no group to the live group for its key range. If that group has
// already passed the watcher's next revision, the watcher joins a catch-up group (cohort) instead.
func (h *Hub) attach(w *watcher) {
	if h.attachLive(w) {
		if w.stream.progressPending.Load() {
			w.stream.checkProgress()
		}
		return
	}
	h.attachCohort(w, false)
}

func (h *Hub) attachLive(w *watcher) bool {
	h.groups.Lock()
	g := h.liveGroupLocked(w.span, w.next)
	if g == nil {
		h.groups.Unlock()
		return false
	}
	g.mu.Lock()
	h.groups.Unlock()
	defer g.mu.Unlock()
	if w.next <= g.pos.Load() {
		return false
	}
	g.joinLocked(w)
	g.task.wake()
	return true
}

// liveGroupLocked returns the group that delivers live events for span. All watchers whose ranges
// overlap the same segments share one such group. The caller holds Hub.groups.
//
// If the group does not exist, liveGroupLocked creates it. The argument next is the first revision
// that the new watcher needs. If some events from that revision on are no longer in memory, no
// group is created and the result is nil.
func (h *Hub) liveGroupLocked(span keyspace.Span, next int64) *group {
	t := h.topology.Load()
	extent := t.extent(span)
	if g := h.groups.live[keyOf(extent)]; g != nil {
		return g
	}
	// Create the group first, and only then check which events the segments still have in memory. A
	// hub without groups discards its buffered events on the next write, so an earlier check could
	// become outdated.
	g := h.newGroup(true, extent)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.followLocked(t)
	floor, resolved := int64(0), int64(math.MaxInt64)
	for _, s := range g.mu.segments {
		v := s.contents()
		if !v.covers(next - 1) {
			floor = max(floor, v.floor)
		}
		resolved = min(resolved, v.resolved)
	}
	switch {
	case next-1 >= floor:
		// All segments still have the events that the watcher needs in memory. So the group can
		// start just before the watcher's next revision, or at the resolved revision if that is
		// lower.
		g.pos.Store(min(next-1, resolved))
	case next > resolved:
		g.pos.Store(resolved)
	default:
		g.mu.dead = true
		for _, s := range g.mu.segments {
			s.unsubscribe(g.task)
			h.feeds.unwant(s)
		}
		h.interest.Add(-1)
		return nil
	}
	h.groups.live[keyOf(extent)] = g
	return g
}

// attachCohort adds a watcher to a catch-up group (cohort) for the same span that is at or slightly
// behind the watcher's revision, or starts a new cohort. blind means that the watcher left a live
// group because that group could not read the previous values (prev_kv) of its events.
func (h *Hub) attachCohort(w *watcher, blind bool) {
	h.groups.Lock()
	defer h.groups.Unlock()
	key := keyOf(w.span)
	for _, c := range h.groups.cohorts[key] {
		if c.admit(w, blind) {
			return
		}
	}
	c := h.newGroup(false, w.span)
	c.pos.Store(w.next - 1)
	h.groups.cohorts[key] = append(h.groups.cohorts[key], c)
	c.admit(w, blind)
}

// admit adds a watcher to the catch-up group g, and reports whether it did. It fails if g has
// passed the watcher's next revision, or is more than cohortSlack revisions behind it.
func (g *group) admit(w *watcher, blind bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	pos := g.pos.Load()
	if g.mu.dead || w.next <= pos || w.next-1-pos > cohortSlack {
		return false
	}
	g.mu.blind = g.mu.blind || blind
	g.joinLocked(w)
	g.task.wake()
	return true
}

func (h *Hub) dropCohortLocked(key spanKey, g *group) {
	cs := slices.DeleteFunc(h.groups.cohorts[key], func(c *group) bool { return c == g })
	if len(cs) == 0 {
		delete(h.groups.cohorts, key)
	} else {
		h.groups.cohorts[key] = cs
	}
}

// wakeGroups wakes every group of watchers, so that each one picks up the new mapping of key ranges
// to event sources (Hub.topology).
func (h *Hub) wakeGroups() {
	h.groups.Lock()
	defer h.groups.Unlock()
	for _, g := range h.groups.live {
		g.task.wake()
	}
	for _, cs := range h.groups.cohorts {
		for _, c := range cs {
			c.task.wake()
		}
	}
}
