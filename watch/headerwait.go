package watch

import "time"

const (
	// maxHeaderWait limits a headerWait, so that history is delivered even if a shard has no owner.
	maxHeaderWait = 500 * time.Millisecond
	headerPoll    = 20 * time.Millisecond
)

// headerWait delays the first delivery of a new group whose watcher starts in the past, until the
// segments are resolved up to the watcher's creation. Otherwise the header revision would fall
// below that of the created response: an idle shard advances only if its owner is queried, and a
// new feed begins by replaying history.
type headerWait struct {
	// The watcher starts at first and was created at born, which is zero if the wait is over.
	first, born int64
	until       time.Time
}

// awaitsHeaderLocked reports whether the group must not deliver up to a resolved revision yet. If
// so, the group is woken again.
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
