package watch

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/shard"
)

// ledger knows of recent revisions whether the hub was given all that they changed. That spares
// most questions to owners: revisions are dense and each belongs to one transaction, so where all
// of (a, b] are whole, a segment that is resolved up to a is resolved up to b.
//
// # Why that is true
//
// A revision is noted once everything that it changed was appended to segments, and only if its
// transaction lies within one shard. Nobody else can get that revision, so no event of it can
// appear in any other span. What may be handed over a second time, because its source began anew,
// is a matter of the segments (segment.since).
//
// # Gaps
//
// A revision that is missing is on its way, as a rule: its shard is writing it, and the local
// replica will bring it. A group waits for that, since an owner that is asked would wait for the
// same. It waits for gapPatience only, because some revisions never come (they went down with an
// owner or a sequencer) and replicas may lag; after that the owners are asked without waiting for
// a while. Where some keys are fed by other members, or by nobody, it does not wait at all.
type ledger struct {
	// patience is how long a gap is waited for, rest how long no other one is after that.
	patience, rest time.Duration
	// manual: the test calls expire.
	manual bool
	// passed is the largest revision that was not noted for want of anybody who watches, or
	// because a replica jumped over it. Nothing up to there is waited for.
	passed atomic.Int64

	mu struct {
		sync.Mutex
		// slots holds at r % ledgerSize the revision r if it is whole, and -r if other shards may
		// have changes of it. It is nil until one is noted: most tenants have nobody who watches.
		slots *[ledgerSize]int64
		// waiting are the groups that wait for a revision.
		waiting map[int64]*gap
		armed   bool
		// restUntil is when gaps are waited for again.
		restUntil time.Time
	}
}

type gap struct {
	since time.Time
	tasks []*task
}

const (
	// ledgerSize is how many revisions are remembered: what the busiest cluster writes while a
	// group is held up for a fraction of a second.
	ledgerSize = 1 << 14
	// gapPatience is longer than a write takes on a disk that is not overloaded.
	gapPatience = 30 * time.Millisecond
	gapRest     = time.Second
)

func (l *ledger) init(manual bool) {
	l.patience, l.rest, l.manual = gapPatience, gapRest, manual
	if manual {
		l.patience = 0
	}
	l.mu.waiting = map[int64]*gap{}
}

// note enters the revisions of events, which are in the order of revisions and complete, and were
// appended to their segments.
func (l *ledger) note(events []shard.Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.slots == nil {
		l.mu.slots = new([ledgerSize]int64)
	}
	last := int64(0)
	for i := range events {
		rev := events[i].Revision
		if rev == last {
			continue
		}
		last = rev
		slot := rev
		if !events[i].Sole {
			slot = -rev
		}
		l.mu.slots[rev%ledgerSize] = slot
		if g := l.mu.waiting[rev]; g != nil {
			delete(l.mu.waiting, rev)
			g.wake()
		}
	}
}

func (l *ledger) slotLocked(rev int64) int64 {
	if l.mu.slots == nil {
		return 0
	}
	return l.mu.slots[rev%ledgerSize]
}

func (g *gap) wake() {
	for _, t := range g.tasks {
		t.wake()
	}
}

// end returns the revision up to which all above from are whole.
func (l *ledger) end(from int64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	for n := 0; n < ledgerSize && l.slotLocked(from+1) == from+1; n++ {
		from++
	}
	return from
}

// outlook is what a group may expect of a revision that it misses.
type outlook uint8

const (
	// here: it is whole by now.
	here outlook = iota
	// coming: the task is woken when it has come, or is late.
	coming
	// unknown: only the owners can tell.
	unknown
)

// await tells what to expect of a revision. again says that the task has waited for it before.
func (l *ledger) await(rev int64, t *task, again bool) outlook {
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
	case again, l.patience == 0:
		return unknown
	}
	if g == nil {
		now := time.Now()
		if now.Before(l.mu.restUntil) {
			return unknown
		}
		g = &gap{since: now}
		l.mu.waiting[rev] = g
		l.armLocked(l.patience)
	}
	g.tasks = append(g.tasks, t)
	return coming
}

func (l *ledger) armLocked(d time.Duration) {
	if !l.mu.armed && !l.manual {
		l.mu.armed = true
		time.AfterFunc(d, func() { l.expire(time.Now()) })
	}
}

// expire ends the wait for revisions that are late at a time.
func (l *ledger) expire(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.armed = false
	next := l.patience
	for rev, g := range l.mu.waiting {
		if left := l.patience - now.Sub(g.since); left > 0 {
			next = min(next, left)
			continue
		}
		delete(l.mu.waiting, rev)
		l.mu.restUntil = now.Add(l.rest)
		g.wake()
	}
	if len(l.mu.waiting) > 0 {
		l.armLocked(next)
	}
}
