package operations

import (
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// idleAfter is how long a cluster must be idle before the balancer polls the members less often.
// The balancer then polls only once per idleAfter. That delay is acceptable, because the balancer
// acts only on load that has lasted for a while anyway. The required duration is shorter than
// idleAfter.
const idleAfter = time.Minute

// idleBackoff keeps the balancer from polling the members of an idle cluster every few seconds.
type idleBackoff struct {
	view *clusterstate.View
	uses uint64
	// since is the last time that the cluster was active, which means that the field view or uses
	// changed. looked is the last time that the balancer was allowed to poll the members.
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
