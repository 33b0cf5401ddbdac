package bulk

import (
	"sync/atomic"
	"time"
)

// users remembers when the two most recent tenants were active. So the host knows at the start of
// bulk work whether it is shared, without having watched its tenants until then. Concurrent calls
// may lose an update, which the next request repeats.
type users struct {
	origin time.Time
	latest atomic.Pointer[Bucket]
	// latestAt and previousAt are positive offsets from origin, or 0 if there is no such tenant.
	latestAt, previousAt atomic.Int64
}

func (u *users) note(b *Bucket) {
	before := u.latestAt.Swap(int64(time.Since(u.origin)) + 1)
	if u.latest.Load() != b {
		u.latest.Store(b)
		u.previousAt.Store(before)
	}
}

func (u *users) twoWithin(d time.Duration) bool {
	at := time.Duration(u.previousAt.Load())
	return at != 0 && time.Since(u.origin)-at < d
}
