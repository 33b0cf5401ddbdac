package watch

import (
	"slices"
	"time"
)

// maxFeedWait limits a feedWait, so that history is delivered even if a shard has no owner.
const maxFeedWait = 500 * time.Millisecond

// feedWait makes a new group wait until its feeds have reached the revision at which its first
// watcher was created. A feed starts only when it is watched, and then replays history. If the
// group passed that on at once, the header revision would fall below that of the created response.
type feedWait struct {
	// revision is zero if there is nothing to wait for.
	revision int64
	until    time.Time
}

// awaitsFeedsLocked reports whether the group must not deliver yet. If so, it is woken again.
func (g *group) awaitsFeedsLocked(out *outcome) bool {
	w := &g.mu.feedWait
	if w.revision == 0 {
		return false
	}
	if w.until.IsZero() {
		w.until = time.Now().Add(maxFeedWait)
	}
	if !slices.ContainsFunc(g.mu.segments, g.hub.feeds.needed) || minResolved(g.mu.segments) >= w.revision || time.Now().After(w.until) {
		*w = feedWait{}
		return false
	}
	out.want, out.segments = w.revision, g.mu.segments
	g.hub.after(cohortResolveWait, g.task)
	return true
}
