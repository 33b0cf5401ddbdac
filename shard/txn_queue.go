package shard

import (
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/shard/internal/pipeline"
)

// txnQueues gets the latches for a member's parallel commits, so that competing transactions share
// a commit, whichever keys they have in common.
//
// If each waiting transaction held its latches in some shards while it waited in another, the
// waiting transactions would block each other and commit one by one. So transactions that conflict,
// directly or through others, wait in one [txnQueue]:
//
//  1. Only the front of the queue requests latches. At first, that is the transaction that had to
//     wait. The other transactions hold nothing.
//  2. Once the front has its latches, it takes along every transaction whose latches are free or
//     its own. They commit as one [txnChain].
//  3. The oldest of the remaining transactions become the next front, and wait together.
//
// # Invariants
//
//  1. Safety depends only on the latches. The queues decide who requests them, and when.
//  2. Every queue has a front, which waits for latches in arrival order with all other requests. If
//     two queues are merged, the older front keeps its position. So no transaction starves.
//  3. The front waits for no transaction in any queue, except through latches.
//
// The shards' admission limits bound the queues.
type txnQueues struct {
	mu sync.Mutex
	// byKey has the keys of the waiting transactions that can share a commit.
	byKey map[string]queuedKey
	// fronts counts the fronts of all queues so far.
	fronts uint64
}

type queuedKey struct {
	queue   *txnQueue
	written bool
}

// txnQueue holds waiting transactions that conflict with each other. txnQueues.mu guards it.
type txnQueue struct {
	all *txnQueues
	// front is nil once the queue has ended. number orders the fronts of all queues by age.
	front  *latchSet
	number uint64
	behind []*parallelTxn
	timer  *time.Timer
}

const (
	// queueCheckInterval is how often a queue looks for transactions that should stop waiting.
	queueCheckInterval = 50 * time.Millisecond
	// A front is stalled once it has waited in one shard for stalledAfter, the default election
	// timeout. Ordinary commits take much less time.
	stalledAfter = time.Second
)

// submit acquires the latches of x, and then evaluates and commits it.
func (a *txnQueues) submit(x *parallelTxn) {
	switch s := a.latchOrQueue(x); {
	case s == nil:
	case x.heavy:
		x.w.t.cfg.Workers.Go(s.commit)
	default:
		s.commit()
	}
}

// latchOrQueue returns the latches of x, or nil if x has to wait.
func (a *txnQueues) latchOrQueue(x *parallelTxn) *latchSet {
	a.mu.Lock()
	defer a.mu.Unlock()
	q := a.conflictingLocked(x)
	if q != nil {
		q.behind = append(q.behind, x)
	} else {
		s := &latchSet{guards: make([]*shardGuard, 0, len(x.parts))}
		s.plan(x)
		if s.acquire() {
			return s
		}
		q = &txnQueue{all: a}
		q.timer = time.AfterFunc(queueCheckInterval, q.check)
		q.setFrontLocked(s)
	}
	q.indexLocked(x)
	for i := range x.parts {
		x.parts[i].t.pipeline.Hurry()
	}
	return nil
}

// conflictingLocked merges the queues that conflict with x, and returns the result or nil.
func (a *txnQueues) conflictingLocked(x *parallelTxn) (q *txnQueue) {
	if len(a.byKey) == 0 {
		return nil
	}
	for key, write := range x.sharedKeys {
		switch k, ok := a.byKey[string(key)]; {
		case !ok || !k.written && !write || k.queue == q:
		case q == nil:
			q = k.queue
		case q.number < k.queue.number:
			q.mergeLocked(k.queue)
		default:
			k.queue.mergeLocked(q)
			q = k.queue
		}
	}
	return q
}

// sharedKeys yields each key of x and whether x may write it, unless x must commit alone.
func (x *parallelTxn) sharedKeys(yield func(key []byte, write bool) bool) {
	if !x.w.chainable {
		return
	}
	for _, l := range x.w.latches[:len(x.w.spans)] {
		if !yield(l.Span.Start, l.Write) {
			return
		}
	}
}

func (q *txnQueue) indexLocked(txns ...*parallelTxn) {
	if q.all.byKey == nil {
		q.all.byKey = map[string]queuedKey{}
	}
	for _, x := range txns {
		for key, write := range x.sharedKeys {
			if k, ok := q.all.byKey[string(key)]; !ok || write && !k.written {
				q.all.byKey[string(key)] = queuedKey{q, write}
			}
		}
	}
}

// unindexLocked removes the queue's keys from the index. It must precede any removal of a
// transaction from the queue.
func (q *txnQueue) unindexLocked() {
	for _, x := range slices.Concat(q.front.txns, q.behind) {
		for key := range x.sharedKeys {
			if q.all.byKey[string(key)].queue == q {
				delete(q.all.byKey, string(key))
			}
		}
	}
}

// mergeLocked moves all transactions of other to q.
func (q *txnQueue) mergeLocked(other *txnQueue) {
	other.unindexLocked()
	other.withdrawLocked()
	other.timer.Stop()
	q.behind = append(q.behind, other.behind...)
	q.indexLocked(other.behind...)
}

// withdrawLocked releases the latches of the front, and returns its transactions to the queue.
func (q *txnQueue) withdrawLocked() {
	q.front.release()
	q.front, q.behind = nil, slices.Concat(q.front.txns, q.behind)
}

func (q *txnQueue) setFrontLocked(s *latchSet) {
	q.all.fronts++
	q.front, q.number, s.queue = s, q.all.fronts, q
}

// takeLocked offers the transactions behind the front to take, oldest first, and removes those that
// it accepts.
func (q *txnQueue) takeLocked(take func(*parallelTxn) bool) {
	slices.SortStableFunc(q.behind, byArrival)
	q.behind = slices.DeleteFunc(q.behind, take)
}

func byArrival(a, b *parallelTxn) int { return a.w.began.Compare(b.w.began) }

// advanceLocked chooses the next front and indexes the queue again, or ends an empty queue.
func (q *txnQueue) advanceLocked() {
	for len(q.behind) > 0 {
		s := &latchSet{}
		q.takeLocked(s.plan)
		q.setFrontLocked(s)
		if !s.acquire() {
			q.indexLocked(slices.Concat(s.txns, q.behind)...)
			return
		}
		s.txns[0].w.t.cfg.Workers.Go(s.commit)
	}
	q.front = nil
	q.timer.Stop()
}

// granted continues with a front whose wait in one shard has ended.
func (a *txnQueues) granted(g *shardGuard, ok bool) {
	a.mu.Lock()
	s, q := g.set, g.set.queue
	g.lost = !ok
	if q.front != s {
		a.mu.Unlock()
		g.release()
		return
	}
	if !s.acquire() {
		a.mu.Unlock()
		return
	}
	// The previous commit releases its latches shard by shard. If it still blocks some of the
	// queue, a short wait saves those transactions a commit of their own.
	decisions := q.pendingDecisionsLocked()
	q.takeLocked(s.tryAdd)
	blocked := slices.ContainsFunc(q.behind, s.hasRoom)
	a.mu.Unlock()
	if blocked && len(decisions) > 0 {
		go q.commitAfter(s, decisions)
	} else {
		q.commit(s)
	}
}

// pendingDecisionsLocked returns a channel for each of the queue's shards that has yet to apply an
// acknowledged commit. The channel is closed when that commit has released its latches.
func (q *txnQueue) pendingDecisionsLocked() (decisions []chan struct{}) {
	for _, x := range q.behind {
		for i := range x.parts {
			if done := x.parts[i].t.parts.acknowledged.Load(); done != nil && !slices.Contains(decisions, *done) {
				decisions = append(decisions, *done)
			}
		}
	}
	return decisions
}

func (q *txnQueue) commitAfter(s *latchSet, decisions []chan struct{}) {
	defer q.commit(s)
	timeout := time.After(queueCheckInterval)
	for _, done := range decisions {
		select {
		case <-done:
		case <-timeout:
			return
		}
	}
}

// commit removes s, which holds its latches, from the front of the queue and commits it. It does
// nothing if s has been withdrawn.
func (q *txnQueue) commit(s *latchSet) {
	q.all.mu.Lock()
	if q.front != s {
		q.all.mu.Unlock()
		return
	}
	q.takeLocked(s.tryAdd)
	q.unindexLocked()
	q.advanceLocked()
	q.all.mu.Unlock()
	s.commit()
}

// check fails the transactions that can no longer succeed. If the front is stalled or gives up,
// check also commits the transactions whose latches are free. Doing so earlier would split the
// queue into many small commits that wait for each other.
func (q *txnQueue) check() {
	q.all.mu.Lock()
	defer q.all.mu.Unlock()
	s := q.front
	if s == nil {
		return
	}
	q.timer.Reset(queueCheckInterval)
	if s.awaited == nil {
		return
	}
	q.unindexLocked()
	s.txns, q.behind = slices.DeleteFunc(s.txns, abandonIfFutile), slices.DeleteFunc(q.behind, abandonIfFutile)
	if !slices.ContainsFunc(s.txns, func(x *parallelTxn) bool { return x.uses(s.awaited.t) }) {
		q.withdrawLocked()
		q.commitFreeLocked()
		q.advanceLocked()
		return
	}
	if time.Since(s.awaitedSince) >= s.awaited.t.cfg.scaled(stalledAfter) {
		q.commitFreeLocked()
	}
	q.indexLocked(slices.Concat(s.txns, q.behind)...)
}

// commitFreeLocked commits the transactions behind the front whose latches are free.
func (q *txnQueue) commitFreeLocked() {
	free := &latchSet{queue: q}
	if q.takeLocked(free.tryAdd); len(free.txns) > 0 {
		free.txns[0].w.t.cfg.Workers.Go(free.commit)
	} else {
		free.release()
	}
}

// abandonIfFutile fails a waiting transaction if its client has given up or one of its shards
// cannot commit, and reports whether it did.
func abandonIfFutile(x *parallelTxn) bool {
	err := x.w.req.Ctx.Err()
	if err == nil && !(x.serveable() && x.canCommit()) {
		err = pipeline.ErrNotStaged
	}
	if err != nil {
		x.w.t.cfg.Workers.Go(func() { x.Abandon(err) })
	}
	return err != nil
}
