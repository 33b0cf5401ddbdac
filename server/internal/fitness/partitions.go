package fitness

import (
	"time"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// cutAfter is how long a running member must stay unreachable to count as partitioned from this
// member. That is long enough to find a relay if there is one, and for the other members to notice
// if the member is down.
const cutAfter = 5 * time.Second

// Cuts finds the members that are running but unreachable from this member. It is not safe for
// concurrent use.
type Cuts struct {
	Election time.Duration
	since    map[uint64]time.Time
}

// Observe takes the members that this member cannot reach although another member can. It returns
// those that have been unreachable for at least cutAfter.
func (c *Cuts) Observe(unreachable []uint64, now time.Time) (cut []uint64) {
	since := make(map[uint64]time.Time, len(unreachable))
	for _, member := range unreachable {
		first, known := c.since[member]
		if !known {
			first = now
		}
		since[member] = first
		if now.Sub(first) >= timeutil.ScaleTimeout(cutAfter, c.Election) {
			cut = append(cut, member)
		}
	}
	c.since = since
	return cut
}
