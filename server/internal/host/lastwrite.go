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

// Take returns the time of the last write if the cluster is starting for the first time in this
// run. Otherwise it returns zero, because the cluster may have written since.
func (l *LastWrite) Take(cluster uint32) time.Time {
	if _, again := l.taken.LoadOrStore(cluster, nil); again {
		return time.Time{}
	}
	return l.at
}
