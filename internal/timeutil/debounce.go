package timeutil

import (
	"sync"
	"time"
)

// StalledAfter is how long an operation may stay at one step before the status reports it.
const StalledAfter = 3 * time.Minute

// DebounceSet tracks how long each of its keys has been present without interruption. It uses the
// monotonic clock, so a change of the wall clock has no effect. The measurements are lost when the
// process restarts. The zero value is an empty set.
type DebounceSet[K comparable] struct {
	mu    sync.Mutex
	since map[K]time.Time
}

// Observe replaces the keys. Keys that were already present keep their age.
func (s *DebounceSet[K]) Observe(now time.Time, keys []K) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := make(map[K]time.Time, len(keys))
	for _, key := range keys {
		if next[key] = s.since[key]; next[key].IsZero() {
			next[key] = now
		}
	}
	s.since = next
}

// Age returns how long a key has been present; 0 if it is not.
func (s *DebounceSet[K]) Age(now time.Time, key K) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if since, ok := s.since[key]; ok {
		return now.Sub(since)
	}
	return 0
}
