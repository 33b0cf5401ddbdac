package operations

import (
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// idleAfter is how long a cluster must be idle before the balancer slows its polling of the
// members. It is also the interval of that slower polling. The balancer reacts only to load that
// has lasted for a while (less than idleAfter), so the slower polling delays only decisions that
// are slow anyway.
const idleAfter = time.Minute

// idleBackoff keeps the balancer from polling the members of an idle cluster every few seconds.
type idleBackoff struct {
	view *clusterstate.View
	uses uint64
	// since is the time of the last activity, which is a change of the cluster state (view) or of
	// the sequencer's usage counter (uses). looked is the last time that idleBackoff.due allowed
	// the balancer to poll the members.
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
