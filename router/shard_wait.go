package router

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

const (
	firstProbe = 2 * time.Millisecond
	lastProbe  = 25 * time.Millisecond
	idleWait   = 250 * time.Millisecond
)

// shardWaits is where requests wait for a shard that cannot serve them now: its owner
// was lost, does not serve yet, or the keys are on the move. Of all that wait
// for a shard one probes at short intervals; the others sleep until a request to
// the shard got through, the range map changed, or a longer time passed. So a
// thousand clients of a lost owner are not a thousand times the load.
//
// Those whose keys are on the move wait apart, for requests to the keys that stay
// get through all the time and mean nothing to them.
type shardWaits struct {
	// idle is how long those wait at most who do not probe.
	idle time.Duration
	// waiting counts all waiters, so that a request that got through finds out
	// without a lock that nobody waits.
	waiting atomic.Int64
	mu      struct {
		sync.Mutex
		shards map[queue]*shardWait
	}
}

// queue is what requests wait at.
type queue struct {
	shard  uint64
	moving bool
}

type shardWait struct {
	waiters int
	probing bool
	// woken is closed to wake all waiters.
	woken chan struct{}
}

func newShardWaits() *shardWaits {
	n := &shardWaits{idle: idleWait}
	n.mu.shards = make(map[queue]*shardWait)
	return n
}

// wait returns when the shard is worth another try, or with ctx's error. attempt
// counts the tries so far, from 0.
func (n *shardWaits) wait(ctx context.Context, at queue, attempt int) error {
	n.waiting.Add(1)
	defer n.waiting.Add(-1)
	s, probe := n.enter(at)
	pause := n.idle
	if probe {
		pause = min(firstProbe<<min(attempt, 10), lastProbe)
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

// served says that a request of the queue got through.
func (n *shardWaits) served(at queue) {
	if n.waiting.Load() == 0 {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.wakeLocked(at)
}

// all wakes everybody.
func (n *shardWaits) all() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for at := range n.mu.shards {
		n.wakeLocked(at)
	}
}

// wakeLocked wakes the waiters of a queue; later ones wait anew.
func (n *shardWaits) wakeLocked(at queue) {
	if s := n.mu.shards[at]; s != nil {
		delete(n.mu.shards, at)
		close(s.woken)
	}
}
