package mvcc

import (
	"slices"
	"sync"
	"time"
)

const (
	// maxPastCounts is the number of past revisions for which a store caches key counts.
	maxPastCounts = 32
	// pastCountsTTL is how long the counts of a past revision are kept after their last use.
	pastCountsTTL = time.Minute
)

// pastCounts caches key counts for revisions that the store's counters no longer reach. Each page
// of a list counts the rest of its range at the list's revision, which would otherwise take
// quadratic time.
//
// Each revision has counters of its own, which scans fill in. They need no updates, because a
// revision and a value of meta.drops determine the live keys for good.
type pastCounts struct {
	mu sync.Mutex
	// recent is ordered by last use, oldest first.
	recent []pastCount
}

type pastCount struct {
	rev      int64
	drops    uint64
	used     time.Time
	counters *counters
}

// at returns the counters of a revision, which it creates if necessary.
func (p *pastCounts) at(rev int64, drops uint64) *counters {
	p.mu.Lock()
	defer p.mu.Unlock()
	entry := pastCount{rev: rev, drops: drops, used: time.Now()}
	if i := slices.IndexFunc(p.recent, func(c pastCount) bool { return c.rev == rev && c.drops == drops }); i >= 0 {
		entry.counters = p.recent[i].counters
		p.recent = slices.Delete(p.recent, i, i+1)
	} else {
		entry.counters = newCounters(meta{last: rev, drops: drops})
	}
	if p.recent = append(p.recent, entry); len(p.recent) > maxPastCounts {
		p.recent = slices.Delete(p.recent, 0, 1)
	}
	return entry.counters
}

// expire discards the counts that were not used recently.
func (p *pastCounts) expire(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.recent = slices.DeleteFunc(p.recent, func(c pastCount) bool { return now.Sub(c.used) > pastCountsTTL })
}
