package replication

import (
	"sync"
	"time"
)

// failureMemory is how long a member is the last choice for a shard whose copy was stuck there.
const failureMemory = 10 * time.Minute

// Failures remembers stuck copies. A canceled copy leaves no trace in the cluster state, so the
// scheduler would otherwise choose the same receiver again. The zero value is ready, and safe for
// concurrent use.
type Failures struct {
	mu    sync.Mutex
	stuck map[Copy]time.Time
	// unresponsive holds the time since which every measurement has omitted a running member.
	unresponsive map[uint64]time.Time
}

// Observe records the stuck copies of a measurement, and fills in its field Failed and the
// durations in Unresponsive.
func (f *Failures) Observe(s *Space, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stuck == nil {
		f.stuck = map[Copy]time.Time{}
	}
	for c, stuck := range s.Stuck {
		if stuck {
			f.stuck[c] = now
		}
	}
	since := map[uint64]time.Time{}
	for member := range s.Unresponsive {
		began, known := f.unresponsive[member]
		if !known {
			began = now
		}
		since[member], s.Unresponsive[member] = began, now.Sub(began)
	}
	f.unresponsive = since
	s.Failed = map[Copy]bool{}
	for c, at := range f.stuck {
		if now.Sub(at) < failureMemory {
			s.Failed[c] = true
		} else {
			delete(f.stuck, c)
		}
	}
}
