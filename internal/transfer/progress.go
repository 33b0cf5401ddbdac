package transfer

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// repeatWindow is how long a copy is remembered after its last attempt. Another copy for the
	// same replica within that time is a further attempt, even if the earlier one was complete.
	repeatWindow = time.Minute
	// rateWindow is the shortest time over which the rate of a long copy is averaged.
	rateWindow = 5 * time.Second
)

// Progress describes a copy that this host is receiving.
type Progress struct {
	// Group is the host-wide ID of the Raft group, and Replica is the receiving replica.
	Group, Replica uint64
	// Sender is the sending host's member ID in the host cluster.
	Sender uint64
	// Done and Total are in bytes. Total is an estimate that is never below Done, or 0 if unknown.
	Done, Total int64
	// BytesPerSecond is the recent growth of Done.
	BytesPerSecond int64
	// Attempts is 1 for a copy that was never interrupted, rejected or repeated.
	Attempts int
	// Started is when the first attempt began. Advanced is when the copy last got further than all
	// earlier attempts, or Started if it never has.
	Started, Advanced time.Time
	// Waiting is why the copy is not running: usually the last error. It is empty while data flows.
	Waiting string
}

// Remaining estimates the time left. It returns 0 if there is no estimate.
func (p Progress) Remaining() time.Duration {
	if p.BytesPerSecond <= 0 || p.Total <= p.Done {
		return 0
	}
	return time.Duration(float64(p.Total-p.Done) / float64(p.BytesPerSecond) * float64(time.Second))
}

// Tracker records the copies of one host. The zero value is ready, and safe for concurrent use.
type Tracker struct {
	// Sent and Received count the bytes of copies on the network, after compression.
	Sent, Received atomic.Int64
	// Retries counts the attempts after the first, over all incoming copies.
	Retries atomic.Int64

	mu     sync.Mutex
	copies map[uint64]*tracked
}

type tracked struct {
	Progress
	// index is the Raft index of the last attempt's snapshot.
	index uint64
	// furthest is the largest Done of any attempt from the current sender.
	furthest int64
	// ended is when the last attempt ended. It is zero while an attempt runs.
	ended    time.Time
	complete bool
	// The rate is measured from older, which newer replaces once per rateWindow.
	older, newer sample
}

type sample struct {
	at   time.Time
	done int64
}

// Begin records the start of an attempt to copy the snapshot at a Raft index.
func (t *Tracker) Begin(group, replica, sender, index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	t.pruneLocked(now)
	c := t.copies[group]
	if c == nil || c.Replica != replica {
		c = &tracked{Progress: Progress{Group: group, Replica: replica, Started: now, Advanced: now}}
		if t.copies == nil {
			t.copies = map[uint64]*tracked{}
		}
		t.copies[group] = c
	} else {
		t.Retries.Add(1)
	}
	if c.Sender != sender {
		c.furthest = 0 // another replica has other files, so starting over is no sign of a loop
	}
	c.Attempts++
	c.Sender, c.index, c.ended, c.complete, c.older = sender, index, time.Time{}, false, sample{}
}

// Advance records how far the running attempt has got.
func (t *Tracker) Advance(group uint64, done, total int64) {
	t.update(group, func(c *tracked, now time.Time) {
		if total > 0 {
			total = max(total, done)
		}
		c.Done, c.Total, c.Waiting = done, total, ""
		if done > c.furthest {
			c.furthest, c.Advanced = done, now
		}
		if s := (sample{now, done}); c.older.at.IsZero() {
			c.older, c.newer = s, s
		} else if now.Sub(c.newer.at) >= rateWindow {
			c.older, c.newer = c.newer, s
		}
	})
}

// End records the end of an attempt. A nil error means that the copy is complete.
func (t *Tracker) End(group uint64, err error) {
	t.update(group, func(c *tracked, now time.Time) {
		c.ended, c.complete, c.older = now, err == nil, sample{}
		if err != nil {
			c.Waiting = err.Error()
		}
	})
}

// CaughtUp records a replica's applied index. A failed attempt is not repeated if the replica has
// reached its index in another way, so that copy then counts as complete. CaughtUp reports whether
// that has just happened.
func (t *Tracker) CaughtUp(group, applied uint64) (needless bool) {
	t.update(group, func(c *tracked, _ time.Time) {
		needless = !c.complete && !c.ended.IsZero() && applied >= c.index
		c.complete = c.complete || needless
	})
	return needless
}

// Forget drops the copy of a replica that has stopped.
func (t *Tracker) Forget(group uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.copies, group)
}

// Incoming returns the unfinished copies, ordered by group.
func (t *Tracker) Incoming() (all []Progress) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	t.pruneLocked(now)
	for _, c := range t.copies {
		if c.complete {
			continue
		}
		p := c.Progress
		if elapsed := now.Sub(c.older.at); !c.older.at.IsZero() && elapsed > 0 {
			p.BytesPerSecond = int64(float64(max(c.Done-c.older.done, 0)) / elapsed.Seconds())
		}
		all = append(all, p)
	}
	slices.SortFunc(all, func(a, b Progress) int { return cmp.Compare(a.Group, b.Group) })
	return all
}

// AdvancedAt returns Progress.Advanced of a group's current or recent copy, or the zero time.
func (t *Tracker) AdvancedAt(group uint64) (at time.Time) {
	t.update(group, func(c *tracked, _ time.Time) { at = c.Advanced })
	return at
}

func (t *Tracker) update(group uint64, fn func(*tracked, time.Time)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c := t.copies[group]; c != nil {
		fn(c, time.Now())
	}
}

func (t *Tracker) pruneLocked(now time.Time) {
	maps.DeleteFunc(t.copies, func(_ uint64, c *tracked) bool { return !c.ended.IsZero() && now.Sub(c.ended) > repeatWindow })
}

// placementShard is the shard ID of the placement group.
const placementShard = 1

// Subject names what is being copied, such as "shard 7 of tenant a".
func Subject(c *kvdpb.ReplicaCopy) string {
	what := fmt.Sprint("shard ", c.Shard)
	if c.Shard == placementShard {
		what = "the cluster state"
	}
	if c.Tenant != "" {
		what += " of tenant " + c.Tenant
	}
	return what
}
