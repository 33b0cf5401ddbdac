package memlimit

import (
	"runtime"
	"time"
)

const (
	// gcThreshold is the amount of released response memory that justifies a garbage collection.
	gcThreshold = 64 << 20
	// gcDelay is how long a forced garbage collection is delayed, so that large responses in
	// progress can finish first.
	gcDelay = 5 * time.Second
)

// tidyLocked adds to the count of released response memory. Once the count reaches gcThreshold, it
// schedules a forced garbage collection. Otherwise the runtime would not collect this memory until
// the heap has grown again.
func (r *Room) tidyLocked(given int64) {
	before := r.mu.untidy
	r.mu.untidy += given
	if before < gcThreshold && r.mu.untidy >= gcThreshold {
		time.AfterFunc(gcDelay, r.tidy)
	}
}

func (r *Room) tidy() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.used > 0 {
		time.AfterFunc(gcDelay, r.tidy)
		return
	}
	r.mu.untidy = 0
	go runtime.GC() // without the lock
}
