package watch

import "time"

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
