package pipeline

import (
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/syncutil"
)

// Lingering
//
// Clients that wait for their responses tend to form two halves: the writes of one half are in
// flight while those of the other are queued. Each shard then has two entries where one would do,
// and with many shards the entries' overhead takes much of the CPU time. So if the CPUs are the
// limit, a round waits (lingers) for the clients of the previous one. With 100 clients and three
// members, that serves a tenth more puts on 8 shards.
//
// Writes that arrive on their own schedule pay for it. A round waits for at most twice the duration
// of a commit, because a busy client's response and next request take about that long. Lingering
// changes only the time at which a round starts.

const (
	// maxLinger limits the wait if commits are slow.
	maxLinger = 10 * time.Millisecond
	// An entry of ampleEntry writes has too little overhead per write to wait for more.
	ampleEntry = 16
	// unanswered is the value of lingering.others while a round has no response.
	unanswered = -1
)

// lingering holds what the committer needs to decide how long a round waits.
type lingering struct {
	// commit is how long the most recent batch of writes took to commit.
	commit atomic.Int64
	// others counts the writes that arrived between the previous round's start and its first
	// response. They come from other clients than that round's. Until then it is unanswered.
	others atomic.Int64
	// wait is nil unless the committer is waiting.
	wait atomic.Pointer[lingerWait]

	// Only the committer's goroutine uses these. writes and entries describe the previous round.
	// group is the last group of cross-shard writes that preceded it.
	writes, entries, group int64
}

// lingerWait is a wait until the count of arrived writes has reached target.
type lingerWait struct {
	target  int64
	reached chan struct{}
}

// arrive counts newly queued writes.
func (c *GroupCommitter) arrive(writes int) {
	arrived := c.arrived.Add(int64(writes))
	if w := c.lingering.wait.Load(); w != nil && arrived >= w.target {
		syncutil.Wake(w.reached)
	}
}

// committed is called before the writes of an applied batch get their responses.
func (c *GroupCommitter) committed(took time.Duration) {
	c.lingering.commit.Store(int64(took))
	c.lingering.others.CompareAndSwap(unanswered, c.arrived.Load())
}

// linger waits until most clients of the previous round have sent their next writes, if that is
// worth the delay.
func (c *GroupCommitter) linger() {
	l := &c.lingering
	c.mu.Lock()
	var next *Pipeline
	if len(c.mu.waiting) > 0 {
		next = c.mu.waiting[0]
	}
	// Cross-shard transactions wait for the queued writes, while they block other shards.
	crossShard := c.mu.delay.lastGroup != l.group
	if next != nil {
		l.group = c.mu.delay.lastGroup
	}
	c.mu.Unlock()
	if next == nil || crossShard || l.entries < 2 || l.writes >= l.entries*ampleEntry || next.env.ShortOfCPU == nil || !next.env.ShortOfCPU() {
		return
	}
	others := l.others.Load()
	if others == unanswered {
		others = c.arrived.Load()
	}
	// Waiting for the last clients would leave the CPUs idle.
	w := &lingerWait{target: max(c.usual, others+l.writes) * 3 / 4, reached: make(chan struct{}, 1)}
	l.wait.Store(w)
	defer l.wait.Store(nil)
	if c.arrived.Load() < w.target {
		limit := time.NewTimer(min(2*time.Duration(l.commit.Load()), maxLinger))
		defer limit.Stop()
		select {
		case <-w.reached:
		case <-limit.C:
		}
	}
}
