package watch

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/shard"
)

// revisionTracker records for recent revisions whether the hub has received all their events. This
// avoids most queries to owners. Revisions are dense and each belongs to one transaction, so if all
// of (a, b] are complete, a segment that is resolved up to a is resolved up to b.
//
// # Why that is true
//
// A revision is recorded after all its events were appended to segments, and only if its
// transaction is within one shard, or all of its parts were appended together (stagedParts).
// No other transaction has that revision, so no event of it can
// appear in another span. The segments handle events that a restarted source repeats
// (segment.since).
//
// # Gaps
//
// A missing revision is usually in flight, and the local replica will deliver it. A group waits for
// that, because a queried owner would wait for the same write. The wait is limited to gapTimeout,
// because replicas may lag and some revisions are lost with an owner or sequencer. After a timeout,
// groups query the owners immediately for gapCooldown. If some keys have no local replica, groups
// never wait.
type revisionTracker struct {
	// timeout is how long a group waits for a gap. cooldown is how long none waits after a timeout.
	timeout, cooldown time.Duration
	// manual disables the timer, for tests that call expire themselves.
	manual bool
	// passed is the largest revision that was not recorded, because there were no watchers or a
	// replica skipped it. Groups do not wait for revisions up to it.
	passed atomic.Int64

	mu struct {
		sync.Mutex
		// slots holds at r % trackedRevisions the value r if revision r is complete, and -r if
		// other shards may have events of it. It is allocated on first use, because most tenants
		// have no watches.
		slots *[trackedRevisions]int64
		// waiting are the groups that wait for a revision.
		waiting map[int64]*gap
		armed   bool
		// cooldownUntil is when gaps are waited for again.
		cooldownUntil time.Time
	}
}

type gap struct {
	since time.Time
	tasks []*task
}

const (
	// trackedRevisions covers what the busiest cluster writes while a group is delayed for a
	// fraction of a second.
	trackedRevisions = 1 << 14
	// gapTimeout is longer than a write takes on a disk that is not overloaded.
	gapTimeout  = 30 * time.Millisecond
	gapCooldown = time.Second
)

func (l *revisionTracker) init(manual bool) {
	l.timeout, l.cooldown, l.manual = gapTimeout, gapCooldown, manual
	if manual {
		l.timeout = 0
	}
	l.mu.waiting = map[int64]*gap{}
}

// note records the revisions of events that were appended to their segments. The events are whole
// revisions. A revision that is complete stays complete.
func (l *revisionTracker) note(events []shard.Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.slots == nil {
		l.mu.slots = new([trackedRevisions]int64)
	}
	last := int64(0)
	for i := range events {
		rev := events[i].Revision
		if rev == last {
			continue
		}
		last = rev
		slot := rev
		if !events[i].Sole && l.mu.slots[rev%trackedRevisions] != rev {
			slot = -rev
		}
		l.mu.slots[rev%trackedRevisions] = slot
		if g := l.mu.waiting[rev]; g != nil {
			delete(l.mu.waiting, rev)
			g.wake()
		}
	}
}

func (l *revisionTracker) slotLocked(rev int64) int64 {
	if l.mu.slots == nil {
		return 0
	}
	return l.mu.slots[rev%trackedRevisions]
}

func (g *gap) wake() {
	for _, t := range g.tasks {
		t.wake()
	}
}

// end returns the largest revision such that all of (from, end] are complete.
func (l *revisionTracker) end(from int64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	for n := 0; n < trackedRevisions && l.slotLocked(from+1) == from+1; n++ {
		from++
	}
	return from
}

// revisionState is the state of a revision that a group is missing.
type revisionState uint8

const (
	// here means that the revision is complete.
	here revisionState = iota
	// coming means that the task will be woken when the revision arrives or times out.
	coming
	// unknown means that the group must query the owners.
	unknown
)

// await returns the state of a revision. again means that the task has already waited for it.
func (l *revisionTracker) await(rev int64, t *task, again bool) revisionState {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch slot := l.slotLocked(rev); {
	case slot == rev:
		return here
	case slot >= rev, -slot >= rev, rev <= l.passed.Load():
		return unknown
	}
	g := l.mu.waiting[rev]
	switch {
	case again && g != nil:
		return coming
	case again, l.timeout == 0:
		return unknown
	}
	if g == nil {
		now := time.Now()
		if now.Before(l.mu.cooldownUntil) {
			return unknown
		}
		g = &gap{since: now}
		l.mu.waiting[rev] = g
		l.armLocked(l.timeout)
	}
	g.tasks = append(g.tasks, t)
	return coming
}

func (l *revisionTracker) armLocked(d time.Duration) {
	if !l.mu.armed && !l.manual {
		l.mu.armed = true
		time.AfterFunc(d, func() { l.expire(time.Now()) })
	}
}

// expire ends the waits that have timed out.
func (l *revisionTracker) expire(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.armed = false
	next := l.timeout
	for rev, g := range l.mu.waiting {
		if left := l.timeout - now.Sub(g.since); left > 0 {
			next = min(next, left)
			continue
		}
		delete(l.mu.waiting, rev)
		l.mu.cooldownUntil = now.Add(l.cooldown)
		g.wake()
	}
	if len(l.mu.waiting) > 0 {
		l.armLocked(next)
	}
}
