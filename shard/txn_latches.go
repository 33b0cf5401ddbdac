package shard

import (
	"bytes"
	"slices"
	"time"

	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/shard/latch"
)

// latchSet holds the latches of one or more cross-shard transactions, with one guard per shard.
//
// It waits for latches only in key order, like the coordinator of an anchor commit, and takes any
// further latch only if it is free. So it cannot cause a deadlock.
//
// txnQueues.mu guards a latchSet until a [txnChain] takes it over.
type latchSet struct {
	txns []*parallelTxn
	// size is the total size of the transactions' requests.
	size   int
	guards []*shardGuard
	// requested counts the guards whose latches acquire has requested. awaited is the guard that
	// the set is waiting for, or nil.
	requested    int
	awaited      *shardGuard
	awaitedSince time.Time
	// queue is the queue in which the set has waited, or nil if its latches were free.
	queue *txnQueue
}

// shardGuard holds the latches of a [latchSet] in one shard.
type shardGuard struct {
	set   *latchSet
	t     *tenure
	guard latch.Guard
	// wanted lists the latches that acquire requests.
	wanted []latch.Latch
	// lost means that the shard's ownership ended before the latches were granted.
	lost bool
}

// Latched implements latch.Waiter.
func (g *shardGuard) Latched(_ *latch.Guard, ok bool) {
	workers := g.t.cfg.Workers
	workers.Go(func() { workers.queues.granted(g, ok) })
}

func (g *shardGuard) release() { g.t.latches.Release(&g.guard) }

// find returns the set's guard in the shard that t owns, or nil.
func (s *latchSet) find(t *tenure) *shardGuard {
	for _, g := range s.guards {
		if g.t == t {
			return g
		}
	}
	return nil
}

func (s *latchSet) guardIn(t *tenure) *shardGuard {
	g := s.find(t)
	if g == nil {
		g = &shardGuard{set: s, t: t}
		s.guards = append(s.guards, g)
	}
	return g
}

// hasRoom reports whether x and the set's transactions fit into one commit.
func (s *latchSet) hasRoom(x *parallelTxn) bool {
	if len(s.txns) == 0 {
		return true
	}
	first := s.txns[0].w
	limits := &first.t.cfg.Limits
	if x.w.req.Auth != first.req.Auth || len(s.txns) >= limits.BatchWrites || s.size+x.w.out.Size > limits.BatchBytes {
		return false
	}
	shards := len(s.guards)
	for i := range x.parts {
		if s.find(x.parts[i].t) == nil {
			shards++
		}
	}
	return shards <= pipeline.MaxGroupShards
}

func (s *latchSet) include(x *parallelTxn) {
	s.txns, s.size = append(s.txns, x), s.size+x.w.out.Size
}

// plan adds x to a set that has not requested any latch yet. It returns false if there is no room.
func (s *latchSet) plan(x *parallelTxn) bool {
	if !s.hasRoom(x) {
		return false
	}
	for i := range x.parts {
		p := &x.parts[i]
		if g := s.guardIn(p.t); g.wanted == nil {
			g.wanted = slices.Clip(p.latches)
		} else {
			g.wanted = append(g.wanted, p.latches...)
		}
	}
	s.include(x)
	return true
}

// acquire requests the planned latches, shard by shard in key order. It returns false if it has to
// wait, and must then be called again after the wait.
func (s *latchSet) acquire() bool {
	if s.requested == 0 && len(s.txns) > 1 {
		slices.SortFunc(s.guards, func(a, b *shardGuard) int { return bytes.Compare(a.t.Served().Start, b.t.Served().Start) })
	}
	for s.awaited = nil; s.requested < len(s.guards); {
		g := s.guards[s.requested]
		s.requested++
		switch g.t.latches.Acquire(&g.guard, g.wanted, g) {
		case latch.Closed:
			g.lost = true
		case latch.Queued:
			s.awaited, s.awaitedSince = g, time.Now()
			g.t.pipeline.Hurry()
			return false
		}
	}
	return true
}

// tryAdd adds x to a set that holds all its latches, if there is room and the latches of x are free
// or already in the set. After a failure, the set may keep some latches of x.
func (s *latchSet) tryAdd(x *parallelTxn) bool {
	if !s.hasRoom(x) {
		return false
	}
	for i := range x.parts {
		if p := &x.parts[i]; !p.t.latches.TryAdd(&s.guardIn(p.t).guard, p.latches) {
			return false
		}
	}
	s.include(x)
	return true
}

// holds reports whether the set was granted the latches of x, which is one of its transactions.
func (s *latchSet) holds(x *parallelTxn) bool {
	return !slices.ContainsFunc(s.guards, func(g *shardGuard) bool { return g.lost && x.uses(g.t) })
}

// release releases the set's latches, and cancels its wait. If the awaited latches have just been
// granted, txnQueues.granted releases them.
func (s *latchSet) release() {
	for _, g := range s.guards {
		if g == s.awaited {
			g.t.latches.Cancel(&g.guard)
		} else {
			g.release()
		}
	}
}
