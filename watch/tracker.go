package watch

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/shard"
)

// revisionTracker records which recent revisions are complete, meaning that the hub has received
// all their events. This avoids most queries to shard owners. Revisions are consecutive and each
// belongs to one transaction. So if all revisions in (a, b] are complete, a segment that is
// resolved up to a is also resolved up to b.
//
// # Why that is true
//
// A revision is recorded as complete only after all its events were appended to their segments. The
// hub knows that in two cases: the transaction wrote to a single shard, or its events for all
// shards were appended together ([stagedParts]). No other transaction has that revision, so no
// further event can have it. A restarted source may send events again, but the segments handle that
// (segment.since).
//
// A feed may carry only some events of a single-shard revision, because the shard may have split
// since. Each event therefore names the number of events in its revision, and the revision is
// complete only if one message brought them all to a segment that has not ended.
//
// # Gaps
//
// A missing revision usually belongs to a write in flight, which the local replica will soon apply.
// A group of watchers waits for that, because a query to the shard's owner would wait for the same
// write. The wait is limited to gapTimeout, because a replica may lag, and some revisions are lost
// when an owner or the sequencer fails. After a timeout, groups query the owners without waiting,
// for the duration gapCooldown. If some keys have no local replica, [group.awaitFeedsLocked]
// decides instead.
type revisionTracker struct {
	// timeout is how long a group of watchers waits for a missing revision to be applied locally,
	// before it queries the shard owners. cooldown is the period after such a timeout in which
	// groups query the owners without waiting.
	timeout, cooldown time.Duration
	// manual disables the timer, for tests that call [revisionTracker.expire] themselves.
	manual bool
	// passed is the highest revision that the tracker did not record, because there were no
	// watchers or a replica skipped the revision. Groups do not wait for revisions at or below it.
	passed atomic.Int64

	mu struct {
		sync.Mutex
		// slots is a ring buffer of recent revisions, indexed by revision modulo trackedRevisions.
		// The slot of revision r holds r once all events of r have arrived. It holds -r if some
		// events have arrived, but other shards may have more. The array is allocated on first use,
		// because most tenants have no watches.
		slots *[trackedRevisions]int64
		// waiting maps each missing revision to the groups that are waiting for it.
		waiting map[int64]*gap
		// timer calls expire at the time in the field due, which is zero if the timer is not
		// running.
		timer *time.Timer
		due   time.Time
		// cooldownUntil is set when a wait for a missing revision times out. Until that time,
		// groups of watchers query the shard owners immediately instead of waiting.
		cooldownUntil time.Time
	}
}

type gap struct {
	deadline time.Time
	tasks    []*task
}

const (
	// trackedRevisions is how many recent revisions the tracker remembers. That is enough for the
	// writes of the busiest cluster while a group is delayed for a fraction of a second.
	trackedRevisions = 1 << 14
	// gapTimeout is how long a group waits for a missing revision before it queries the shard
	// owners. It is longer than a write takes on a disk that is not overloaded.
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

// note records the revisions of events that were appended to their segments, and wakes the groups
// that wait for those revisions. events must hold whole revisions. Once a revision is recorded as
// complete, a later call does not undo that.
func (l *revisionTracker) note(events []shard.Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	last := int64(0)
	for i := range events {
		rev := events[i].Revision
		if rev == last {
			continue
		}
		last = rev
		l.noteLocked(rev, events[i].Sole)
	}
}

// noteEntries is like note, for the events that a feed has appended to its segment.
func (l *revisionTracker) noteEntries(entries []*entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(entries) > 0 {
		e := entries[0]
		n := len(upTo(entries, e.rev))
		l.noteLocked(e.rev, int64(n) == e.revisionEvents)
		entries = entries[n:]
	}
}

func (l *revisionTracker) noteLocked(rev int64, complete bool) {
	if l.mu.slots == nil {
		l.mu.slots = new([trackedRevisions]int64)
	}
	// A feed that replays old revisions must not displace newer ones.
	if slot := &l.mu.slots[rev%trackedRevisions]; *slot < rev && -*slot <= rev {
		*slot = -rev
		if complete {
			*slot = rev
		}
	}
	if g := l.mu.waiting[rev]; g != nil {
		delete(l.mu.waiting, rev)
		g.wake()
	}
}

func (l *revisionTracker) slotLocked(rev int64) int64 {
	if l.mu.slots == nil || rev < 0 {
		return 0
	}
	return l.mu.slots[rev%trackedRevisions]
}

func (g *gap) wake() {
	for _, t := range g.tasks {
		t.wake()
	}
}

// end returns the highest revision R such that all events of the revisions in (from, R] have
// arrived. It returns from if the next revision is incomplete.
func (l *revisionTracker) end(from int64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	for n := 0; n < trackedRevisions && l.slotLocked(from+1) == from+1; n++ {
		from++
	}
	return from
}

// revisionState tells a group how to proceed with a revision that it needs and has not delivered
// yet.
type revisionState uint8

const (
	// here means that all events of the revision have arrived.
	here revisionState = iota
	// coming means that the group should wait. Its task will be woken when the revision arrives or
	// the wait times out.
	coming
	// unknown means that the tracker cannot tell whether the revision is complete, so the group
	// must query the shard owners.
	unknown
)

// await reports whether all events of revision rev have arrived. If they are still expected from a
// local replica, it arranges for the task t to be woken later. The argument again is true if t has
// already waited for this revision.
func (l *revisionTracker) await(rev int64, t *task, again bool) revisionState {
	l.mu.Lock()
	defer l.mu.Unlock()
	if state := l.stateLocked(rev); state != coming {
		return state
	}
	g := l.mu.waiting[rev]
	switch {
	case again && g != nil && slices.Contains(g.tasks, t):
		return coming
	case again, l.timeout == 0:
		return unknown
	}
	if g == nil {
		now := time.Now()
		if now.Before(l.mu.cooldownUntil) {
			return unknown
		}
		g = &gap{deadline: now.Add(l.timeout)}
		l.mu.waiting[rev] = g
		l.armLocked(g.deadline)
	}
	g.tasks = append(g.tasks, t)
	return coming
}

// awaitUntil is like await, for a member that may never receive revision rev. It lets t wait until
// the deadline, and only if the denseRevisions revisions before rev are all complete.
func (l *revisionTracker) awaitUntil(rev int64, t *task, deadline time.Time) revisionState {
	l.mu.Lock()
	defer l.mu.Unlock()
	if state := l.stateLocked(rev); state != coming {
		return state
	}
	if !time.Now().Before(deadline) {
		return unknown
	}
	g := l.mu.waiting[rev]
	if g == nil {
		for r := rev - 1; r >= rev-denseRevisions; r-- {
			if l.slotLocked(r) != r {
				return unknown
			}
		}
		g = &gap{deadline: deadline}
		l.mu.waiting[rev] = g
	}
	if deadline.Before(g.deadline) {
		g.deadline = deadline
	}
	if !slices.Contains(g.tasks, t) {
		g.tasks = append(g.tasks, t)
	}
	l.armLocked(g.deadline)
	return coming
}

func (l *revisionTracker) stateLocked(rev int64) revisionState {
	switch slot := l.slotLocked(rev); {
	case slot == rev:
		return here
	case slot >= rev, -slot >= rev, rev <= l.passed.Load():
		return unknown
	}
	return coming
}

// armLocked makes sure that expire runs at the deadline or earlier.
func (l *revisionTracker) armLocked(deadline time.Time) {
	if l.manual || !l.mu.due.IsZero() && !deadline.Before(l.mu.due) {
		return
	}
	if l.mu.timer != nil {
		l.mu.timer.Stop()
	}
	l.mu.due = deadline
	l.mu.timer = time.AfterFunc(time.Until(deadline), func() { l.expire(time.Now()) })
}

// expire wakes the groups that have waited too long for a missing revision, so that they query the
// shard owners instead.
func (l *revisionTracker) expire(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.due = time.Time{}
	for rev, g := range l.mu.waiting {
		if now.Before(g.deadline) {
			l.armLocked(g.deadline)
			continue
		}
		delete(l.mu.waiting, rev)
		l.mu.cooldownUntil = now.Add(l.cooldown)
		g.wake()
	}
}
