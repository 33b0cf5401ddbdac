package watch

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// liveRounds limits how many chunks of events a live group delivers in a row, before it lets its
// worker goroutine serve other groups.
const liveRounds = 16

// runLive is the task of a live group. It delivers the events up to the group's resolved revision.
// If a watcher is waiting for a segment whose resolved revision lags, runLive requests that the
// segment be advanced.
func (g *group) runLive() {
	var out outcome
	g.mu.Lock()
	if g.mu.dead {
		g.mu.Unlock()
		return
	}
	out.movers = g.followLocked(g.hub.topology.Load())
	more := true
	for range liveRounds {
		if more = g.stepLiveLocked(&out); !more {
			break
		}
	}
	empty := g.emptyLocked()
	if more {
		g.task.wake()
	} else if !empty {
		g.wantMoreLocked(&out)
	}
	g.mu.Unlock()
	g.hub.dispatch(&out)
	if empty {
		g.retire()
	}
}

// outcome collects the work that a group's task defers until it has released the group's lock.
// [Hub.dispatch] performs that work.
type outcome struct {
	// These lists hold watchers that have left the group:
	//   - movers must be attached to a group again.
	//   - behind go to a catch-up group, because their events are no longer in memory.
	//   - blind go to a catch-up group, because their previous values (prev_kv) cannot be read.
	//   - refused are suspended until their stream's send queue has drained.
	movers, behind, blind, refused []*watcher
	// tooLarge holds the watchers to cancel, because the previous values of their next events do
	// not fit in memory.
	tooLarge []*watcher
	// reached holds the streams that can now send a progress notification, because the group has
	// reached the revision that they were waiting for.
	reached []*Stream
	// segments holds the segments whose shard owners must be asked to advance their resolved
	// revision. The field want is the revision to ask for, or 0 if no query is needed.
	segments []*segment
	want     int64
}

func (h *Hub) dispatch(out *outcome) {
	for _, w := range out.movers {
		h.attach(w)
	}
	for _, w := range out.behind {
		h.attachCohort(w, false)
	}
	for _, w := range out.blind {
		h.attachCohort(w, true)
	}
	stallAll(out.refused)
	for _, w := range out.tooLarge {
		if !w.canceled.Load() {
			_ = w.stream.cancel(w.id, errPrevsTooLarge.Error()) // fails only if the stream is closed
		}
	}
	for _, s := range out.reached {
		s.checkProgress()
	}
	if out.want > 0 {
		h.resolve.want(out.segments, out.want)
	}
}

// stepLiveLocked delivers one chunk of a live group's events from memory, and reports whether there
// may be more.
func (g *group) stepLiveLocked(out *outcome) (more bool) {
	held, resolved := g.lookLocked()
	pos, nearest := g.pos.Load(), g.nearestLocked()
	to := min(resolved, nearest-1)
	if to <= pos || g.awaitsHeaderLocked(resolved, out) {
		return false
	}
	if g.mu.active.size == 0 {
		out.reached = append(out.reached, g.advanceLocked(to)...)
		return true
	}
	for _, v := range held {
		if !v.covers(pos) {
			// The ring buffer no longer has the events that the active watchers need. Those
			// watchers move to catch-up groups, which read from disk, and this group continues
			// without them.
			out.behind = append(out.behind, g.takeActiveLocked()...)
			out.reached = append(out.reached, g.advanceLocked(to)...)
			return true
		}
	}
	entries, upto := nextEntries(held, pos, to, g.hub.cfg.WindowBytes)
	refused, blind := g.deliverLocked(entries, upto)
	out.refused = append(out.refused, refused...)
	out.blind = append(out.blind, blind...)
	out.reached = append(out.reached, g.advanceLocked(upto)...)
	return true
}

// lookLocked returns a snapshot of the buffered events of each of the group's segments, and the
// lowest resolved revision among those segments.
func (g *group) lookLocked() (held []contents, resolved int64) {
	upto := int64(0)
	if len(g.mu.segments) > 1 || len(g.mu.waiters) > 0 {
		// Ask the revision tracker up to which revision all events have arrived. Do so before
		// reading the segments' buffers, so that the buffers are sure to include those events.
		upto = g.hub.revisions.end(minResolved(g.mu.segments))
	}
	held, resolved = make([]contents, len(g.mu.segments)), math.MaxInt64
	for i, s := range g.mu.segments {
		held[i] = s.contentsUpTo(upto)
		resolved = min(resolved, held[i].resolved)
	}
	return held, resolved
}

// wantMoreLocked is called when the group has delivered all events up to its resolved revision. A
// later event or progress notification may be blocked by a segment that lags. In that case the
// group either waits for a replica or feed to bring the missing revision, or asks the shard owners
// for their resolved revision.
func (g *group) wantMoreLocked(out *outcome) {
	want := g.wantLocked()
	if want == 0 {
		return
	}
	missing := g.pos.Load() + 1
	var state revisionState
	if g.mu.topology.local {
		state = g.hub.revisions.await(missing, g.task, g.mu.awaited == missing)
	} else {
		state = g.awaitFeedsLocked(missing, want)
	}
	switch state {
	case coming:
		g.mu.awaited = missing
		return
	case here:
		// All events of the missing revision have arrived. If the group can now deliver that
		// revision, run its task again. Otherwise query the shard owners below. Do not run the
		// task again while the group is delaying a new watch's first events (out.want is set),
		// because that would be a busy loop.
		if _, resolved := g.lookLocked(); resolved >= missing && out.want == 0 {
			g.task.wake()
			return
		}
	}
	resolved := int64(math.MaxInt64)
	for _, s := range g.mu.segments {
		resolved = min(resolved, s.expect(want))
	}
	if resolved > g.pos.Load() && out.want == 0 {
		g.task.wake() // another group has advanced the segments since this group read them
	}
	out.want, out.segments = max(out.want, want), g.mu.segments
}

func (g *group) takeActiveLocked() []*watcher {
	ws := make([]*watcher, 0, g.mu.active.size)
	g.mu.active.each(func(w *watcher) { ws = append(ws, w) })
	for _, w := range ws {
		g.takeLocked(w)
	}
	return ws
}

// nextEntries returns the segments' entries with revisions in (pos, to], merged in revision order.
// It stops early after the revision in which the keys and values reach maxBytes. upto is the last
// revision that the result covers.
func nextEntries(held []contents, pos, to int64, maxBytes int) (entries []*entry, upto int64) {
	lists := make([][]*entry, 0, len(held))
	for _, v := range held {
		if es := v.between(pos, to); len(es) > 0 {
			// Limit each list first, or every chunk of a long backlog would sort all of it.
			es, to = firstChunk(es, to, maxBytes)
			lists = append(lists, es)
		}
	}
	for i := range lists {
		lists[i] = upTo(lists[i], to)
	}
	return firstChunk(merge(lists), to, maxBytes)
}

// firstChunk cuts a list of all entries up to revision to after the revision in which the keys and
// values reach maxBytes. upto is the last revision that the result covers.
func firstChunk(entries []*entry, to int64, maxBytes int) (chunk []*entry, upto int64) {
	size := 0
	for i, e := range entries {
		if size += e.size(); size >= maxBytes {
			end := i + 1
			for end < len(entries) && entries[end].rev == e.rev {
				end++
			}
			if end < len(entries) {
				return entries[:end], e.rev
			}
			break
		}
	}
	return entries, to
}

// merge combines lists of entries that are each sorted by revision into one sorted list. If there
// is only one list, it returns that list without copying it.
func merge(lists [][]*entry) []*entry {
	switch len(lists) {
	case 0:
		return nil
	case 1:
		return lists[0]
	}
	out := slices.Concat(lists...)
	// The standard library's stable sort is fast on input that consists of a few sorted runs.
	slices.SortStableFunc(out, func(a, b *entry) int { return cmp.Or(cmp.Compare(a.rev, b.rev), cmp.Compare(a.sub, b.sub)) })
	return out
}

// wantLocked returns the revision up to which the group's segments must be resolved so that it can
// deliver a pending event or progress notification. It returns 0 if nothing is pending.
func (g *group) wantLocked() int64 {
	want := int64(0)
	if len(g.mu.segments) > 1 {
		want = g.pendingLocked()
	}
	for _, x := range g.mu.waiters {
		want = max(want, x.rev)
	}
	if want <= g.pos.Load() {
		return 0
	}
	return want
}

// pendingLocked returns the highest revision of any buffered, undelivered event that matches a
// watcher of the group. It examines each event only once.
func (g *group) pendingLocked() int64 {
	pos := g.pos.Load()
	for i, s := range g.mu.segments {
		v := s.contents()
		from := max(g.mu.scanned[i], pos)
		if v.resolved <= from {
			continue
		}
		if !v.covers(from) {
			// Some events have left the ring buffer and cannot be checked, so assume that they
			// match a watcher.
			g.mu.pending = max(g.mu.pending, v.resolved)
		}
		for _, e := range v.between(from, v.resolved) {
			// Watchers that have not reached their start revision are not in the index, so assume
			// that every event matches them. Such watchers exist only briefly.
			if len(g.mu.futures) > 0 || g.mu.active.concerns(e.key) {
				g.mu.pending = max(g.mu.pending, e.rev)
			}
		}
		g.mu.scanned[i] = v.resolved
	}
	return g.mu.pending
}

const (
	// denseRevisions is how many consecutive revisions must be complete before a member without all
	// replicas expects the next one. At most one wait in that many revisions is therefore in vain.
	denseRevisions = 256
	// maxFeedWait limits a wait, because the measured duration of queries may be outdated.
	maxFeedWait = 500 * time.Millisecond
)

// feedWait is a live group's deadline for reaching a revision without querying the shard owners.
type feedWait struct {
	rev      int64
	deadline time.Time
}

// awaitFeedsLocked decides whether a group waits for a missing revision or queries the owners, on a
// member that lacks some replicas. want is the revision that the group must reach. The decision
// affects only cost and latency, never which events are delivered.
//
// The member has feeds only for watched shards, so it never receives a revision of any other remote
// shard. Feeds for all shards would make its cost grow with the cluster. The group instead waits
// only if the member has recently received every revision.
//
// A query waits for the same writes as the group, so its duration shows how late a revision can be
// with the current network, disks and load. The group waits twice that long. The deadline is for
// want and not for each missing revision, or a slow feed of other keys could delay the group
// without limit.
func (g *group) awaitFeedsLocked(missing, want int64) revisionState {
	w := &g.mu.feedWait
	if w.rev < missing {
		timeout := min(2*time.Duration(g.hub.resolve.roundTime.Load()), maxFeedWait)
		*w = feedWait{rev: want, deadline: time.Now().Add(timeout)}
	}
	return g.hub.revisions.awaitUntil(missing, g.task, w.deadline)
}

const (
	// maxHeaderWait limits how long a new watch's first past events are delayed. The watch waits
	// for its shards' resolved revisions to reach the revision at which it was created (see
	// [headerWait]). The limit ensures that the events are delivered even if a shard has no owner.
	maxHeaderWait = 500 * time.Millisecond
	headerPoll    = 20 * time.Millisecond
)

// headerWait keeps the header revisions of a new watch from going backward. The watch's "created"
// response reports the cluster's current revision. If the watch starts in the past, the response
// with its first events could report a lower revision. A new group therefore delays those events
// until its segments are resolved up to the revision of the "created" response.
//
// A segment can lag for two reasons. An idle shard advances only if its owner is queried. And a new
// stream from another member begins by replaying history.
type headerWait struct {
	// first is the watcher's start revision. The field born is the cluster's revision at the time
	// when the watcher was created. It is reset to zero once the watcher's events are no longer
	// delayed.
	first, born int64
	until       time.Time
}

// awaitsHeaderLocked reports whether the group must delay its delivery, because the resolved
// revision is still below the revision at which its first watcher was created (see [headerWait]).
// If so, it arranges for the group to be woken again.
func (g *group) awaitsHeaderLocked(resolved int64, out *outcome) bool {
	w := &g.mu.headerWait
	switch {
	case resolved < w.first || resolved >= w.born:
		return false
	case w.until.IsZero():
		w.until = time.Now().Add(maxHeaderWait)
	case g.hub.cfg.manual || time.Now().After(w.until):
		*w = headerWait{}
		return false
	}
	out.want, out.segments = w.born, g.mu.segments
	g.hub.after(headerPoll, g.task)
	return true
}
