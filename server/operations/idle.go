package operations

import (
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// idleAfter is how long a cluster must be idle before the balancer polls the members only once per
// idleAfter. The balancer acts on load only after it has persisted for a while, which is less than
// idleAfter, so the slower polling delays only decisions that are slow anyway.
const idleAfter = time.Minute

// idleBackoff keeps the balancer from polling the members of an idle cluster every few seconds.
type idleBackoff struct {
	view *clusterstate.View
	uses uint64
	// since is when view or uses last changed. looked is when due last returned true.
	since, looked time.Time
}

// due reports whether to poll the members now. uses is a counter that increases while the sequencer
// serves requests.
func (l *idleBackoff) due(now time.Time, view *clusterstate.View, uses uint64) bool {
	if view != l.view || uses != l.uses {
		l.view, l.uses, l.since = view, uses, now
	}
	if now.Sub(l.since) > idleAfter && now.Sub(l.looked) < idleAfter {
		return false
	}
	l.looked = now
	return true
}
