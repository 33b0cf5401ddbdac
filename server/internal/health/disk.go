package health

import (
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/base/histogram"
	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// hungAfter is how long a write must be blocked before the disk counts as hung.
const hungAfter = 3 * time.Second

// hung implements safety.Config.Hung. A full disk also blocks writes, but is a different problem.
func (h *Health) hung() time.Duration {
	long := h.c.Host.Raft.DiskStall()
	if long < timeutil.ScaleTimeout(hungAfter, h.c.Config.ElectionTimeout) || h.c.Host.Disks.Waiting() {
		return 0
	}
	return long
}

// tryDisk implements safety.Config.TryDisk. It leaves a full disk alone, which is reported anyway.
func (h *Health) tryDisk() {
	if disks := h.c.Host.Disks; !disks.Waiting() && disks.Health.Shortage().PausedDir == "" {
		h.c.Host.Raft.ProbeLog()
	}
}

// slowSyncs implements safety.Config.SlowSyncs. An election needs a sync of the candidate and then
// one of a voter, so a slow disk endangers it from half an election timeout on. The host cluster's
// result also covers the tenants.
func (h *Health) slowSyncs() bool {
	if h.c.Tenant != nil {
		return false
	}
	exceeded := h.syncs.mostlyExceed(h.c.Host.Raft.LogLatency(), h.c.Config.ElectionTimeout/2)
	slow, _ := h.c.Host.Disks.Health.State()
	return slow && exceeded
}

// recentSyncs judges the writes to the Raft log between two calls.
type recentSyncs struct {
	mu             sync.Mutex
	writes, longer uint64
	exceeded       bool
}

// mostlyExceed reports whether at least half of the writes since the last call took longer than
// limit. Without new writes, it returns the previous result.
func (r *recentSyncs) mostlyExceed(s histogram.Snapshot, limit time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(s.Bounds) > 0 && s.Count > r.writes {
		bucket, _ := slices.BinarySearch(s.Bounds, limit)
		longer := s.Count - s.Cumulative[min(bucket, len(s.Bounds)-1)]
		r.exceeded = longer > r.longer && 2*(longer-r.longer) >= s.Count-r.writes
		r.writes, r.longer = s.Count, longer
	}
	return r.exceeded
}
