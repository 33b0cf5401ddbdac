package shard

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/admission/memlimit"
	"github.com/kvd-io/kvd/internal/base/invariants"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/ownership"
)

// txnChain is a cross-shard transaction (the head), and the conflicting requests that commit with
// it in one [commitGroup]. It does for parallel commits what [writeChain] does for one shard, and
// has the same invariants. Most chains have only a head.
//
// A request that waits only for the chain joins it in three steps:
//
//  1. The chain takes over (absorbs) the request's latches in the shard where the request waits.
//     The request keeps the latches that it already holds in earlier shards.
//  2. The chain takes the request's latches in later shards, but only if they are free or already
//     its own. The chain never waits for a latch, so it cannot cause a deadlock.
//  3. The request is evaluated on the effects of the chain's earlier requests.
//
// If step 2 or 3 fails, the request queues for its latches again, and joins no other chain. So no
// client sees an error that an uncommitted write has caused.
//
// TestBatchedCrossShardWritesMatchSerialExecution compares chains with the same requests sent one
// at a time.
type txnChain struct {
	// links are the chain's requests, in the order of their evaluation. A single-shard write is
	// represented as a cross-shard transaction that has only one shard.
	links []*parallelTxn
	// holders holds the chain's latches, with one element per shard, in the same order as
	// out.Parts. That includes the latches that the chain has taken over from waiting requests.
	holders []*parallelPart
	// writes lists, in its field Chain, the requests that modify keys. Each of them gets one
	// revision.
	writes pipeline.Write
	out    pipeline.CrossWrite
}

// commitInChain commits an evaluated transaction, together with the requests that wait for it.
func (x *parallelTxn) commitInChain() {
	c := &txnChain{}
	c.add(x)
	if x.w.waited && x.w.chainable {
		c.addWaiters()
	}
	if len(c.writes.Chain) == 0 {
		x.w.t.readings.get(c.context(), func(g ownership.Grant, err error) { c.confirm(0, g, err) })
		return
	}
	c.out.Sender, c.out.Ctx, c.out.Auth, c.out.Revisions = c, c.context(), x.w.req.Auth, len(c.writes.Chain)
	x.w.t.cfg.Workers.committer.EnqueueCross(&c.out)
}

// context returns the context that can cancel the chain. A chain of several requests cannot be
// canceled, because one client must not cancel the requests of other clients.
func (c *txnChain) context() context.Context {
	if len(c.links) > 1 {
		return context.Background()
	}
	return c.links[0].w.req.Ctx
}

// add appends an evaluated request.
func (c *txnChain) add(x *parallelTxn) {
	w := x.w
	if len(w.result.Effects) > 0 {
		w.out.Txn.Effects, w.queued = w.result.Effects, time.Now()
		w.trace.queue()
		c.writes.Chain = append(c.writes.Chain, &w.out)
	}
	c.links, x.writes = append(c.links, x), int64(len(c.writes.Chain))
	for i := range x.parts {
		p := &x.parts[i]
		if invariants.Enabled && len(p.out.Txn.Effects) > 0 {
			p.checkEffects()
		}
		j := c.indexOf(p.t)
		if j < 0 {
			j = len(c.holders)
			c.holders, c.out.Parts = append(c.holders, p), append(c.out.Parts, pipeline.CrossPart{Pipeline: p.t.pipeline})
		}
		c.out.Parts[j].Writes++
		c.out.Parts[j].Bytes += command.TxnOverhead + p.out.Bytes
		c.writes.Bytes += p.out.Bytes
	}
}

// indexOf returns the position in c.holders of the shard that t owns, or -1.
func (c *txnChain) indexOf(t *tenure) int {
	return slices.IndexFunc(c.holders, func(p *parallelPart) bool { return p.t == t })
}

// addWaiters adds to the chain the requests that are waiting for its latches. It stops when no more
// requests can join, or when the chain has reached the size limit of a batch.
func (c *txnChain) addWaiters() {
	head := c.links[0].w
	limits, floor := &head.t.cfg.Limits, head.t.reachedRevision()
	accept := func(waiter latch.Waiter) bool {
		switch next := waiter.(type) {
		case *write:
			return next.canFollow(head, c.writes.Bytes, floor)
		case *parallelPart:
			return next.txn.w.canFollow(head, c.writes.Bytes, floor) && len(c.holders)+len(next.txn.parts)-1 <= pipeline.MaxGroupShards
		}
		return false
	}
	reader := &chainReader{}
	for len(c.links) < limits.BatchWrites && reader.bytes < maxChainReadBytes {
		absorbed := c.absorb(accept)
		if absorbed == nil {
			return
		}
		next := absorbed.txn
		reader.advance(c.writes.Chain, next)
		var ctx context.Context
		ctx, next.discard = memlimit.Temporary(next.w.req.Ctx)
		if next.canCommit() && c.latchAfter(absorbed) && next.compute(ctx, reader) == nil && c.writes.Bytes+next.effectBytes() <= maxParallelBytes {
			c.add(next)
		} else {
			next.requeue()
		}
	}
}

// absorb finds a request that waits for the chain's latches in some shard, and moves the request's
// latches in that shard to the chain. It returns the request's state in that shard, or nil if there
// is no such request for which accept returns true.
func (c *txnChain) absorb(accept func(latch.Waiter) bool) *parallelPart {
	for _, h := range c.holders {
		switch next := h.t.latches.Absorb(&h.guard, accept).(type) {
		case *write:
			next.endLatchWait()
			return next.asPart()
		case *parallelPart:
			next.endLatchWait()
			return next
		}
	}
	return nil
}

// canCommit reports whether all shards of the transaction can commit now. A transaction that needs
// a blocked shard must not be combined with other requests in a [txnChain], because those requests
// would fail with it.
func (x *parallelTxn) canCommit() bool {
	for i := range x.parts {
		if !x.parts[i].t.parts.canCommit() {
			return false
		}
	}
	return true
}

// latchAfter acquires the remaining latches of a request that is joining the chain. The argument
// absorbed is the request's state in the shard where the chain has already taken over its latches.
// The remaining latches are those in shards with higher keys. latchAfter never waits, and returns
// false if a latch is not available.
func (c *txnChain) latchAfter(absorbed *parallelPart) bool {
	for i := absorbed.index + 1; i < len(absorbed.txn.parts); i++ {
		p := &absorbed.txn.parts[i]
		guard := &p.guard
		if j := c.indexOf(p.t); j >= 0 {
			guard = &c.holders[j].guard
		}
		if !p.t.latches.TryAdd(guard, p.latches) {
			return false
		}
	}
	return true
}

// asPart wraps a single-shard write as a cross-shard transaction with only one shard, so that the
// write can join a [txnChain]. The chain has already taken over the write's latches.
func (w *write) asPart() *parallelPart {
	x := &parallelTxn{w: w, parts: make([]parallelPart, 1)}
	p := &x.parts[0]
	p.txn, p.first, p.t, p.req, p.reader.t = x, w.t, w.t, w.req, w.t
	p.spans, p.latches, p.leases, p.out.Size = w.spans, w.latches, w.leases, w.out.Size
	return p
}

// requeue makes a request that could not join a [txnChain] wait for its latches again.
func (x *parallelTxn) requeue() {
	x.discard()
	x.w.chainable, x.w.out.Txn.Effects = false, nil
	if len(x.parts) == 1 {
		x.w.acquire(false)
		return
	}
	for i := range x.parts {
		p := &x.parts[i]
		p.t.latches.Release(&p.guard)
		p.out.Txn, p.out.Bytes = command.Txn{}, 0
	}
	x.acquire(0)
}

// assign gives the chain's requests consecutive revisions, starting at the given revision. It
// replaces the placeholder revisions in their effects. A request that changes nothing uses up no
// revision, and reports the revision of the state that it has read.
func (c *txnChain) assign(first int64) {
	c.writes.Txn.Revision = first
	for _, x := range c.links {
		x.w.out.Txn.Revision = first - 1 + x.writes
		for i := range x.parts {
			c.writes.ResolveEffects(x.parts[i].out.Txn.Effects)
		}
	}
}

// succeed sends the responses, once the chain is committed.
func (c *txnChain) succeed() {
	for i, x := range c.links {
		if i > 0 {
			resolveResponse(&c.writes, x.w.result)
		}
		x.w.succeed(x.w.t.appliedIndex())
	}
}

// confirm responds to the requests of a chain that changed nothing, and treats them as linearizable
// reads.
//
// g is the sequencer's response, with the current revision and the time on the sequencer's clock.
// It was requested while all latches were held, so the requests saw the state at that revision.
// confirm first waits until the read lease of each shard in c.holders[i:] is valid at that time.
func (c *txnChain) confirm(i int, g ownership.Grant, err error) {
	moved := func(x *parallelTxn) bool { return !x.serveable() }
	switch {
	case errors.Is(err, errOldReading), err == nil && slices.ContainsFunc(c.links, moved):
		c.Abandon(pipeline.ErrNotStaged)
	case err != nil:
		c.Abandon(err)
	case !c.links[0].w.req.checked(g.Stamp.AuthVersion):
		c.Abandon(ownership.ErrOldAuth)
	case i < len(c.holders):
		lease := &c.holders[i].t.readLease
		lease.observe(g.Stamp)
		lease.ensure(c.context(), g.Stamp, func(err error) { c.confirm(i+1, g, err) })
	default:
		for _, x := range c.links {
			x.letGo()
		}
		c.assign(g.First + 1)
		c.succeed()
	}
}

// Abandon releases the latches of a chain that has not reached any shard's log, and fails its
// requests with err. If the shards could not commit together, a single-shard write runs again on
// its own instead, because it needs none of the other shards.
func (c *txnChain) Abandon(err error) {
	for _, x := range c.links {
		if len(x.parts) == 1 && errors.Is(err, pipeline.ErrNotStaged) {
			x.w.t.cfg.Workers.Go(x.requeue)
		} else {
			x.Abandon(err)
		}
	}
}
