package shard

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/pipeline"
)

// writeChain commits conflicting writes in one Raft entry. A write holds its latches until it is
// applied, so without chains a key would take only one write per commit.
//
// # Steps
//
//  1. A write that had to wait for its latches is evaluated. It is the head of the chain.
//     Other writes that hold their latches may join it (see [chainQueue]).
//  2. The head takes over the latches of a request that waits only for the head (latch.Absorb).
//     That request is evaluated on the effects of the chain's earlier requests (chainReader). This
//     repeats until no request qualifies or the chain is full.
//  3. The chain goes through the pipeline as one pipeline.Write. Each request with effects gets its
//     own revision, so the log looks as if the requests had been sent one after the other.
//  4. The latches are released, and all requests get their responses. A chain without effects skips
//     step 3, and shares one response from the sequencer instead.
//
// # Invariants
//
//  1. A chain applies completely or not at all. A client's cancellation cannot remove an evaluated
//     request, because later requests may depend on it.
//  2. No result of an evaluation reaches a client before the chain has applied. That includes
//     failed compares and errors, which can reveal an earlier write of the chain.
//  3. All latches are held before the revisions are requested, and until the chain has applied.
//     Reads therefore wait for a chain as they do for a single write.
//  4. A request joins only if its result does not depend on the numeric values of the revisions
//     that the chain will get (eval.RevisionBound), and if it has the head's auth version.
//  5. A request without effects reports the revision just before that of the next write in the
//     chain. By invariant 3, its keys had at that revision the state that it read.
//
// # Large requests
//
// The size of a key range is unknown until it is read. A chain stops evaluating a request that
// scans more than maxChainScanBytes. The request then commits alone and never tries another chain,
// so at most one limited scan is wasted. A request that reads an old revision always commits alone.
//
// TestBatchedWritesToOneKeyMatchSerialExecution compares chains with the same requests sent one at
// a time.
type writeChain struct {
	// head is the first request of the chain (links[0]). It holds the latches of all requests in
	// the chain.
	head  *write
	links []chainLink
	// out is the chain as the pipeline sees it. Admission control counts it as one write, with the
	// total size of all its requests.
	out    pipeline.Write
	reader chainReader
	began  time.Time
	// released, if not nil, is signaled when the chain has released its latches.
	released chan struct{}
}

// chainLink is one evaluated request of a [writeChain].
type chainLink struct {
	*write
	// writes counts the chain's requests that modify keys, up to and including this request.
	writes int64
	// err is the error that evaluating the request returned, or nil.
	err error
}

// errRestart marks a request that could not be part of a [writeChain], and is evaluated again.
var errRestart = errors.New("the request cannot be part of its chain")

// maxChainScanTime limits how long a chain with key ranges accepts further requests. A scan can be
// slow although it returns little, for example if its range has many deleted keys.
const maxChainScanTime = 50 * time.Millisecond

func newWriteChain(t *tenure) *writeChain {
	return &writeChain{reader: chainReader{stored: latchedReader{t: t}}, began: time.Now()}
}

// startChain commits w, which holds its latches, together with the requests that wait for it.
func (w *write) startChain() {
	c := newWriteChain(w.t)
	c.addHolder(w)
	c.addWaiters()
	c.send()
}

// addHolder adds a write that holds its latches, or else continues with that write separately. A
// holder does not conflict with the chain, so its result does not depend on the chain.
func (c *writeChain) addHolder(w *write) {
	if c.head != nil && !c.accepts(w) {
		w.t.cfg.Workers.Go(w.startChain)
		return
	}
	err := w.beginEvaluation()
	if err == nil {
		err = c.evaluate(w)
	}
	switch {
	case err == errRestart:
		w.evaluateOnWorker()
	case err != nil:
		w.finishAlone(err)
	case c.head == nil:
		c.head = w
		c.add(w, nil)
	default:
		w.t.latches.Merge(&c.head.guard, &w.guard)
		c.add(w, nil)
	}
}

// addWaiters adds the requests that wait only for the chain.
func (c *writeChain) addWaiters() {
	if c.head == nil {
		return
	}
	t := c.head.t
	floor := t.reachedRevision()
	accept := func(waiter latch.Waiter) bool {
		next, ok := waiter.(*write)
		return ok && c.accepts(next) && eval.RevisionBound(next.req.Txn) <= floor
	}
	for !c.full() {
		next, ok := t.latches.Absorb(&c.head.guard, accept).(*write)
		if !ok {
			return
		}
		next.wait.End()
		if err := next.beginEvaluation(); err != nil {
			next.end(err)
			continue
		}
		err := c.evaluate(next)
		c.add(next, err)
	}
}

// accepts reports whether w may be in the same Raft entry as the chain, which has a head.
func (c *writeChain) accepts(w *write) bool {
	return w.chainable && w.req.Auth == c.head.req.Auth &&
		c.out.Bytes+w.out.Size <= c.head.t.cfg.Limits.BatchBytes
}

// full reports whether the chain has reached a limit on its length, memory or time.
func (c *writeChain) full() bool {
	return c.head != nil && (len(c.links) >= c.head.t.cfg.Limits.BatchWrites || c.reader.bytes >= maxChainReadBytes ||
		c.reader.scanned && len(c.links) > 1 && time.Since(c.began) > maxChainScanTime)
}

// evaluate evaluates w on the effects of the chain's requests.
func (c *writeChain) evaluate(w *write) error {
	ctx, discard := w.req.Ctx, func() {}
	if w.req.Put == nil {
		ctx, discard = memlimit.Temporary(ctx)
	}
	c.reader.advance(c.out.Chain)
	err := w.compute(ctx, &c.reader)
	// Close the store snapshot, so that the next request in the chain opens a new one. That
	// request's keys are not latched yet, so they may still change after this snapshot was taken.
	c.reader.stored.close()
	switch {
	case errors.Is(err, errTooLargeForChain):
		w.chainable = false
	case w.lostRegistration(err) || err == nil && c.out.Bytes+w.out.Bytes > maxEffectBytes:
	default:
		return err
	}
	// The response must not count twice toward the request's memory limit.
	discard()
	return errRestart
}

// restart executes w's request again, behind the requests that are waiting now.
func (w *write) restart() {
	r := w.first.r
	if t := r.tenure.Load(); t != nil && t.Serves() {
		t.startWrite(w.req, w.chainable)
	} else {
		w.req.Done(nil, r.notServing())
	}
}

// reachedRevision returns the highest revision that the owner knows to be assigned, without
// waiting for the sequencer.
func (t *tenure) reachedRevision() int64 {
	revision := t.appliedRevision()
	if g, ok := t.cfg.Sequencer.TryCurrent(); ok {
		revision = max(revision, g.First)
	}
	return revision
}

func (c *writeChain) add(w *write, err error) {
	if w != c.head {
		w.t.pipeline.Discharge(0)
	}
	c.out.Size += w.out.Size
	if len(c.links) == 0 || w.req.ConfirmedIn < c.out.ConfirmedIn {
		c.out.ConfirmedIn = w.req.ConfirmedIn
	}
	if err == nil && len(w.out.Txn.Effects) > 0 {
		if invariants.Enabled {
			w.checkLatched()
			w.checkEffects()
		}
		w.out.Writer = &w.req.Writer
		c.out.Chain = append(c.out.Chain, &w.out)
		c.out.Bytes += w.out.Bytes
	}
	c.links = append(c.links, chainLink{write: w, writes: int64(len(c.out.Chain)), err: err})
}

func (c *writeChain) send() {
	switch {
	case c.head == nil:
		return
	case len(c.links) == 1 && c.released == nil:
		c.head.finishAlone(nil)
		return
	}
	t := c.head.t
	if len(c.out.Chain) > 0 {
		c.out.Sender, c.out.Ctx, c.out.Auth = c, context.Background(), c.head.req.Auth
		if !t.pipeline.Enqueue(&c.out) {
			c.Abandon(t.NotOwner())
		}
		return
	}
	t.confirmIn(t.ctx, c.out.ConfirmedIn, func(g ownership.Grant, err error) {
		if err = c.head.checkConfirmed(g, err); err != nil {
			c.Abandon(err)
			return
		}
		c.letGo()
		c.out.Txn.Revision = g.First + 1
		c.Respond(pipeline.Outcome{Index: t.appliedIndex()})
	})
}

func (c *writeChain) release() {
	c.head.t.latches.Release(&c.head.guard)
	select {
	case c.released <- struct{}{}:
	default:
	}
}

func (c *writeChain) letGo() {
	c.release()
	c.head.t.pipeline.Discharge(c.out.Size)
}

// Applied implements pipeline.Sender.
func (c *writeChain) Applied() {
	t := c.head.t
	if invariants.Enabled {
		c.head.checkLatched()
		t.checkNothingPrepared()
	}
	for _, w := range c.out.Chain {
		t.heads.Applied(w.Txn.Revision, w.Txn.Effects)
	}
	c.release()
}

// Respond implements pipeline.Sender.
func (c *writeChain) Respond(o pipeline.Outcome) {
	for _, l := range c.links {
		switch {
		case l.err == errRestart:
			if l.firstResponse() {
				l.first.cfg.Workers.Go(l.restart)
			}
		case l.err != nil:
			l.respond(l.err)
		case len(l.result.Effects) == 0:
			c.out.Assigned().ResolveResponse(l.result)
			l.out.Txn.Revision = c.out.Txn.Revision - 1 + l.writes
			l.succeed(o.Index)
		default:
			c.out.Assigned().ResolveResponse(l.result)
			l.Respond(o)
		}
	}
}

// Abandon implements pipeline.Sender.
func (c *writeChain) Abandon(err error) {
	c.letGo()
	c.respond(err)
}

// Undecided implements pipeline.Sender.
func (c *writeChain) Undecided() {
	for _, l := range c.links {
		l.Undecided()
	}
}

func (c *writeChain) respond(err error) {
	for _, l := range c.links {
		l.respond(err)
	}
}

func (c *writeChain) moveTo(t *tenure) error {
	if c.head.t == c.head.first {
		c.head.latches = slices.Clone(c.head.latches)
		for _, l := range c.links[1:] {
			c.head.latches = append(c.head.latches, l.latches...)
		}
	}
	return c.head.moveTo(t)
}

// chainQueue combines writes that hold their latches into one [writeChain].
//
// A request that waits for two chains can join neither. If requests have several contended keys,
// concurrent chains therefore keep each other short. So a write enters this queue if it shares a
// waiter with another request. While a chain from the queue is in flight and still shares a waiter,
// the queued writes wait for it. The next chain then holds all contended latches.
//
// A queued write waits for at most one commit, which needs no further latches. Admission control
// bounds the queue's length.
type chainQueue struct {
	mu struct {
		sync.Mutex
		writes []*write
		// running is set while a goroutine serves the queue.
		running bool
	}
}

// add queues a write that holds its latches.
func (q *chainQueue) add(w *write) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.writes = append(q.mu.writes, w)
	if !q.mu.running {
		q.mu.running = true
		go q.run(w.t)
	}
}

// pop removes the oldest write. It returns nil if the queue is empty.
func (q *chainQueue) pop() (w *write) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.mu.writes) > 0 {
		w, q.mu.writes[0] = q.mu.writes[0], nil
		q.mu.writes = q.mu.writes[1:]
	}
	return w
}

// keepRunning reports whether writes are queued. If not, the queue's goroutine must exit.
func (q *chainQueue) keepRunning() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.running = len(q.mu.writes) > 0
	return q.mu.running
}

func (q *chainQueue) run(t *tenure) {
	for q.keepRunning() {
		c := newWriteChain(t)
		for !c.full() {
			w := q.pop()
			if w == nil {
				break
			}
			c.addHolder(w)
			c.addWaiters()
		}
		// Waiting would not improve on a chain that is already large.
		if c.head == nil || c.full() || c.out.Bytes > t.cfg.Limits.BatchBytes/2 || !t.latches.SharesWaiters(&c.head.guard) {
			c.send()
			continue
		}
		c.released = make(chan struct{}, 1)
		c.send()
		select {
		case <-c.released:
		case <-t.ctx.Done():
		}
	}
}

// chainReader reads keys as they will be after the earlier writes of a [writeChain].
type chainReader struct {
	eval.OverlayReader
	eval.Attacher
	stored latchedReader
	// written has the changes of the chain's first seen writes.
	written eval.OverlayWrites
	seen    int
	// bytes is the size of the keys and values that have been read.
	bytes int
	// scanLeft is how many more bytes the current request may scan.
	scanLeft int
	// scanned is set once any request has scanned a key range.
	scanned bool
}

const (
	// maxChainReadBytes limits how much data the requests of one [writeChain] read, because their
	// responses stay in memory until the chain has applied.
	maxChainReadBytes = 4 << 20
	// maxChainScanBytes limits how much data one of the requests reads from key ranges. It is below
	// the size at which a delete becomes a bulk delete.
	maxChainScanBytes = 1 << 20
	// scannedKeyOverhead is the memory that a scanned key needs, apart from its name and value.
	scannedKeyOverhead = 128
)

// errTooLargeForChain stops the evaluation of a request that exceeds maxChainScanBytes.
var errTooLargeForChain = errors.New("the request scans too much data for a chain")

// advance prepares the reader for the next request of a chain.
func (r *chainReader) advance(chain []*pipeline.Write) {
	r.Writes, r.Base, r.Attacher = &r.written, &r.stored, &r.stored
	r.scanLeft = maxChainScanBytes
	for ; r.seen < len(chain); r.seen++ {
		r.written.Add(eval.ProvisionalRevision(r.seen), chain[r.seen].Txn.Effects)
	}
}

func (r *chainReader) Get(key []byte, _ int64) (*mvccpb.KeyValue, error) {
	kv, err := r.OverlayReader.Get(key, 0)
	r.bytes += len(key) + len(kv.GetValue())
	return kv, err
}

func (r *chainReader) Range(ctx context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	r.scanned = r.scanned || !span.IsKey()
	err := r.OverlayReader.Range(ctx, span, o, func(kv *mvccpb.KeyValue) bool {
		size := len(kv.Key) + len(kv.Value) + scannedKeyOverhead
		r.bytes += size
		r.scanLeft -= size
		return r.scanLeft >= 0 && fn(kv)
	})
	if err == nil && r.scanLeft < 0 {
		return errTooLargeForChain
	}
	return err
}

// Count scans a key range, because the store's Count may read any number of keys.
func (r *chainReader) Count(ctx context.Context, span keyspace.Span, _ int64) (count int64, err error) {
	err = r.Range(ctx, span, mvcc.RangeOptions{KeysOnly: true}, func(*mvccpb.KeyValue) bool {
		count++
		return true
	})
	return count, err
}
