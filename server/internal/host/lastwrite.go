package host

import (
	"sync"
	"time"
)

// LastWrite holds the time at which this host last wrote to its Raft log before the current process
// started.
type LastWrite struct {
	at time.Time
	// taken holds the numbers of the clusters that have started in this run.
	taken sync.Map
}

// At returns the time of the previous process's last Raft log write, or zero.
func (l *LastWrite) At() time.Time { return l.at }

// Take returns the time of the previous process's last Raft log write, but only the first time that
// a cluster starts in this process. Later calls return zero, because the cluster may have written
// since.
func (l *LastWrite) Take(cluster uint32) time.Time {
	if _, again := l.taken.LoadOrStore(cluster, nil); again {
		return time.Time{}
	}
	return l.at
}
