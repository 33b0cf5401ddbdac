package router

import (
	"context"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	minProbeDelay = 2 * time.Millisecond
	maxProbeDelay = 25 * time.Millisecond
	maxIdleWait   = 250 * time.Millisecond
)

// shardWaits holds the requests that wait for an unavailable shard. A shard is unavailable if its
// owner has failed or is not serving yet, or if the requested keys are moving to another shard.
// Only one waiter per shard (the probe) retries at short intervals. The other waiters sleep until a
// request succeeds, the range map changes or a longer timeout expires. This prevents a retry storm
// when an owner fails.
//
// Requests for moving keys have a separate queue. Otherwise every successful request for the
// shard's remaining keys would wake them.
type shardWaits struct {
	// idle is the longest time that a waiting request sleeps before it retries. One request in each
	// queue is exempt: it retries at short intervals to detect when the shard is available again.
	idle time.Duration
	// waiting counts all waiters, so that a successful request can skip the lock if there are none.
	waiting atomic.Int64
	mu      struct {
		sync.Mutex
		shards map[queue]*shardWait
	}
}

// queue identifies a queue of requests that wait to retry on a shard. Requests for keys that are
// moving to another shard have their own queue. No request waits in the zero queue.
type queue struct {
	shard  uint64
	moving bool
}

// noShard is the queue of the requests that wait for no particular shard, such as cross-shard
// transactions. A success at some shard must not wake them: a transaction's own steps would then
// end each of its pauses at once.
var noShard = queue{shard: math.MaxUint64}

type shardWait struct {
	waiters int
	probing bool
	// woken is closed to wake all waiters.
	woken chan struct{}
}

func newShardWaits() *shardWaits {
	n := &shardWaits{idle: maxIdleWait}
	n.mu.shards = make(map[queue]*shardWait)
	return n
}

// wait blocks until the request should be retried, or returns ctx's error. attempt is the number of
// the failed attempt, starting at 0.
func (n *shardWaits) wait(ctx context.Context, at queue, attempt int) error {
	n.waiting.Add(1)
	defer n.waiting.Add(-1)
	s, probe := n.enter(at)
	pause := n.idle
	if probe {
		pause = timeutil.BackoffDelay(minProbeDelay, maxProbeDelay, attempt)
	}
	timer := time.NewTimer(pause/2 + rand.N(pause/2+1))
	defer timer.Stop()
	var err error
	select {
	case <-timer.C:
	case <-s.woken:
	case <-ctx.Done():
		err = ctx.Err()
	}
	n.leave(at, s, probe)
	return err
}

func (n *shardWaits) enter(at queue) (s *shardWait, probe bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	s = n.mu.shards[at]
	if s == nil {
		s = &shardWait{woken: make(chan struct{})}
		n.mu.shards[at] = s
	}
	s.waiters++
	if !s.probing {
		s.probing, probe = true, true
	}
	return s, probe
}

func (n *shardWaits) leave(at queue, s *shardWait, probe bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if probe {
		s.probing = false
	}
	s.waiters--
	if s.waiters == 0 && n.mu.shards[at] == s {
		delete(n.mu.shards, at)
	}
}

// served is called after a request to a shard has succeeded. It wakes the requests that wait in the
// given queue, so that they retry.
func (n *shardWaits) served(at queue) {
	if n.waiting.Load() == 0 {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.wakeLocked(at)
}

// all wakes the waiters of all queues.
func (n *shardWaits) all() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for at := range n.mu.shards {
		n.wakeLocked(at)
	}
}

// wakeLocked wakes a queue's waiters and removes the queue. Later waiters create a new one.
func (n *shardWaits) wakeLocked(at queue) {
	if s := n.mu.shards[at]; s != nil {
		delete(n.mu.shards, at)
		close(s.woken)
	}
}
