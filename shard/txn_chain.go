package shard

import (
	"cmp"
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
// A chain starts from a [latchSet], and also takes over (absorbs) the latches of the single-shard
// writes that wait only for that set. Each request is evaluated on the effects of the earlier ones.
// If that fails, the request queues for its latches again, and commits alone. So no client sees an
// error that an uncommitted write has caused.
//
// TestBatchedCrossShardWritesMatchSerialExecution compares chains with the same requests sent one
// at a time.
type txnChain struct {
	// links are the chain's requests, in the order of their evaluation. A single-shard write is
	// represented as a cross-shard transaction that has only one shard.
	links   []*parallelTxn
	latches *latchSet
	// shards lists the shards of the chain's requests, in the same order as out.Parts.
	shards []*tenure
	// writes lists, in its field Chain, the requests that modify keys. Each of them gets one
	// revision.
	writes pipeline.Write
	out    pipeline.CrossWrite
}

// commit evaluates the transactions of a set that holds its latches, and commits them as a chain.
func (s *latchSet) commit() {
	c := &txnChain{latches: s}
	var postponed []*parallelTxn
	if rest := c.addHead(); len(c.links) > 0 && s.queue != nil && c.links[0].w.chainable {
		postponed = c.addFollowers(rest)
	}
	for _, g := range s.guards {
		if !slices.Contains(c.shards, g.t) {
			g.release()
		}
	}
	for _, x := range postponed {
		x.requeue()
	}
	if len(c.links) == 0 {
		return
	}
	head := c.links[0].w
	if len(c.writes.Chain) == 0 {
		head.t.readings.get(c.context(), func(g ownership.Grant, err error) { c.confirm(0, g, err) })
		return
	}
	c.out.Sender, c.out.Auth, c.out.Revisions = c, head.req.Auth, len(c.writes.Chain)
	head.t.cfg.Workers.committer.EnqueueCross(&c.out)
}

// addHead adds the first transaction whose evaluation succeeds, fails those before it, and returns
// those after it.
func (c *txnChain) addHead() (rest []*parallelTxn) {
	s := c.latches
	for i, x := range s.txns {
		err := pipeline.ErrNotStaged
		if s.holds(x) && (s.queue == nil || x.canCommit()) {
			err = x.compute(x.w.req.Ctx, x)
		}
		if err == nil {
			c.add(x)
			return s.txns[i+1:]
		}
		x.Abandon(err)
	}
	return nil
}

// Canceled returns an error once the clients of all requests have given up.
func (c *txnChain) Canceled() (err error) {
	for _, x := range c.links {
		if err = x.w.req.Ctx.Err(); err == nil {
			break
		}
	}
	return err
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
		p.shared = c.latches.find(p.t)
		j := slices.Index(c.shards, p.t)
		if j < 0 {
			j = len(c.shards)
			c.shards, c.out.Parts = append(c.shards, p.t), append(c.out.Parts, pipeline.CrossPart{Pipeline: p.t.pipeline})
		}
		c.out.Parts[j].Writes++
		c.out.Parts[j].Bytes += command.TxnOverhead + p.out.Bytes
		c.writes.Bytes += p.out.Bytes
	}
}

// addFollowers adds the given transactions and the waiting single-shard writes to the chain, in the
// order of their arrival. It returns the requests that need a later commit.
func (c *txnChain) addFollowers(txns []*parallelTxn) (postponed []*parallelTxn) {
	floor := c.links[0].w.t.reachedRevision()
	for _, g := range c.latches.guards {
		floor = max(floor, g.t.appliedRevision())
	}
	txns = append(txns, c.absorbWrites(floor)...)
	slices.SortStableFunc(txns, byArrival)
	reader := &chainReader{}
	for i, x := range txns {
		if reader.bytes >= maxChainReadBytes {
			return append(postponed, txns[i:]...)
		}
		if err := x.w.req.Ctx.Err(); err != nil {
			x.Abandon(err)
			continue
		}
		reader.advance(c.writes.Chain, x)
		var ctx context.Context
		ctx, x.discard = memlimit.Temporary(x.w.req.Ctx)
		if c.latches.holds(x) && x.canCommit() && revisionBound(x.w.req.Txn) <= floor &&
			x.compute(ctx, reader) == nil && c.writes.Bytes+x.effectBytes() <= maxParallelBytes {
			c.add(x)
		} else {
			x.w.chainable, postponed = false, append(postponed, x)
		}
	}
	return postponed
}

// absorbWrites takes over the latches of the single-shard writes that wait only for the chain, up
// to the size limit of a batch. floor is a revision that the cluster has reached.
func (c *txnChain) absorbWrites(floor int64) (absorbed []*parallelTxn) {
	s, head := c.latches, c.links[0].w
	accept := func(waiter latch.Waiter) bool {
		w, ok := waiter.(*write)
		return ok && w.canFollow(head, s.size, floor)
	}
	for _, g := range s.guards {
		for len(s.txns)+len(absorbed) < head.t.cfg.Limits.BatchWrites {
			w, ok := g.t.latches.Absorb(&g.guard, accept).(*write)
			if !ok {
				break
			}
			w.endLatchWait()
			absorbed, s.size = append(absorbed, w.asTxn()), s.size+w.out.Size
		}
	}
	return absorbed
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

// asTxn wraps a single-shard write as a cross-shard transaction with only one shard, so that the
// write can join a [txnChain]. The chain has already taken over the write's latches.
func (w *write) asTxn() *parallelTxn {
	x := &parallelTxn{w: w, parts: make([]parallelPart, 1)}
	p := &x.parts[0]
	p.first, p.t, p.req, p.reader.t = w.t, w.t, w.req, w.t
	p.spans, p.latches, p.leases, p.out.Size = w.spans, w.latches, w.leases, w.out.Size
	return x
}

// requeue makes a request that could not join a [txnChain] wait for its latches again.
func (x *parallelTxn) requeue() {
	if x.discard != nil {
		x.discard()
	}
	x.discard, x.w.out.Txn.Effects = nil, nil
	if len(x.parts) == 1 {
		x.w.acquire(false)
		return
	}
	for i := range x.parts {
		p := &x.parts[i]
		p.out.Txn, p.out.Bytes = command.Txn{}, 0
	}
	x.acquire()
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
// confirm first waits until the read lease of each shard in c.shards[i:] is valid at that time.
func (c *txnChain) confirm(i int, g ownership.Grant, err error) {
	moved := func(x *parallelTxn) bool { return !x.serveable() }
	switch {
	case errors.Is(err, errOldReading), err == nil && slices.ContainsFunc(c.links, moved):
		c.Abandon(pipeline.ErrNotStaged)
	case err != nil:
		c.Abandon(err)
	case !c.links[0].w.req.checked(g.Stamp.AuthVersion):
		c.Abandon(ownership.ErrOldAuth)
	case i < len(c.shards):
		lease := &c.shards[i].readLease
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
// its own instead, because it needs none of the other shards. A request whose client has given up
// gets the error of its own context.
func (c *txnChain) Abandon(err error) {
	for _, x := range c.links {
		if len(x.parts) == 1 && errors.Is(err, pipeline.ErrNotStaged) {
			x.parts[0].shared.release()
			x.w.chainable = false
			x.w.t.cfg.Workers.Go(x.requeue)
		} else {
			x.Abandon(cmp.Or(x.w.req.Ctx.Err(), err))
		}
	}
}
