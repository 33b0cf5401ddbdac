package operations

import (
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// idleAfter is how long a cluster must be idle before its members are polled only at that interval.
// It is longer than a load must last, so it delays only decisions that wait for long anyway.
const idleAfter = time.Minute

// idleBackoff keeps the balancer from polling the members of an idle cluster every few seconds.
type idleBackoff struct {
	view *clusterstate.View
	uses uint64
	// since is when either of them changed, looked when a look was due last.
	since, looked time.Time
}

// due reports whether the members are to be asked now. uses is a number that rises while the
// sequencer is asked.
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
