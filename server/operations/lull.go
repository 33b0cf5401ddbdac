package operations

import (
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// lullAfter is how long a cluster must have been idle before its members are asked for their loads
// only that often. It is longer than a load has to last, so nothing but long waits ends later by
// it.
const lullAfter = time.Minute

// lull keeps the balancer from asking the members of an idle cluster every few seconds.
type lull struct {
	view *clusterstate.View
	uses uint64
	// since is when either of them changed, looked when a look was due last.
	since, looked time.Time
}

// due tells whether the members are to be asked now. uses is a number that rises while the
// sequencer is asked.
func (l *lull) due(now time.Time, view *clusterstate.View, uses uint64) bool {
	if view != l.view || uses != l.uses {
		l.view, l.uses, l.since = view, uses, now
	}
	if now.Sub(l.since) > lullAfter && now.Sub(l.looked) < lullAfter {
		return false
	}
	l.looked = now
	return true
}
