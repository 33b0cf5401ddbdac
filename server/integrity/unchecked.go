package integrity

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// uncheckedAfter is how long a shard's checks must keep failing before that is reported. A single
// failure is normal during a restart, a split or a move.
const uncheckedAfter = 30 * time.Minute

// failures tracks the shards whose latest checks did not cover every part of every replica.
type failures struct {
	mu     sync.Mutex
	shards map[uint64]streak
}

// streak holds the times of the first and the last of consecutive failed checks.
type streak struct{ first, last time.Time }

func (s streak) lasting() bool { return s.last.Sub(s.first) >= uncheckedAfter }

// record notes the result of a shard's check, and reports whether its checks keep failing.
func (f *failures) record(shard uint64, err error, now time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		delete(f.shards, shard)
		return false
	}
	s, ok := f.shards[shard]
	if s.last = now; !ok {
		s.first = now
	}
	f.shards[shard] = s
	return s.lasting()
}

// keep forgets all shards but the given ones.
func (f *failures) keep(shards []uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.shards, func(id uint64, _ streak) bool { return !slices.Contains(shards, id) })
}

// Unchecked returns the shards whose checks on this member have failed to finish for at least 30
// minutes, in ascending order. The log has the reasons.
func (c *Checker) Unchecked() (shards []uint64) {
	c.failures.mu.Lock()
	defer c.failures.mu.Unlock()
	for id, s := range c.failures.shards {
		if s.lasting() {
			shards = append(shards, id)
		}
	}
	slices.Sort(shards)
	return shards
}
