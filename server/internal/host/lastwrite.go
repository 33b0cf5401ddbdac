package host

import (
	"sync"
	"time"
)

// LastWrite is when the previous run of a host last wrote to its raft log.
type LastWrite struct {
	at time.Time
	// taken holds the numbers of the clusters that have started in this run.
	taken sync.Map
}

// Take returns the time to a cluster that starts for the first time in this run. A cluster that
// starts again may have written since, and gets zero.
func (l *LastWrite) Take(cluster uint32) time.Time {
	if _, again := l.taken.LoadOrStore(cluster, nil); again {
		return time.Time{}
	}
	return l.at
}
