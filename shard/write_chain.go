package shard

import (
	"context"
	"errors"
	"slices"

	"github.com/kvd-io/kvd/internal/base/invariants"
	"github.com/kvd-io/kvd/internal/store/overlay"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/ownership"
)

// writeChain commits conflicting writes in one Raft entry. A write holds its latches until it is
// applied, so without chains a key would take only one write per commit.
//
// # Steps
//
//  1. A write that had to wait for its latches is evaluated. It is the head of the chain.
//  2. The head takes over the latches of a request that waits only for the head (latch.Absorb).
//     That request is evaluated on the effects of the chain's earlier requests (chainReader). This
//     repeats until no request qualifies or the chain fills a batch.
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
//     that the chain will get (overlay.RevisionBound), and if it has the head's auth version.
//  5. A request without effects reports the revision just before that of the next write in the
//     chain. By invariant 3, its keys had at that revision the state that it read.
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
	out pipeline.Write
}

// chainLink is one evaluated request of a [writeChain].
type chainLink struct {
	*write
	// writes counts the chain's requests that modify keys, up to and including this request.
	writes int64
	// err is the error that evaluating the request returned, or nil.
	err error
}

// errRestart marks a request that could not be part of a [writeChain]. It is executed again after
// the chain has applied.
var errRestart = errors.New("the request cannot be part of its chain")

// startChain combines w, which is already evaluated, with the requests that wait for its latches
// into one [writeChain], and sends the chain. It returns false if no request can follow w. The
// caller then sends w alone.
func (w *write) startChain() bool {
	c, reader, stored := &writeChain{head: w}, &chainReader{}, &latchedReader{t: w.t}
	c.add(w, nil)
	floor := w.t.reachedRevision()
	limits := &w.t.cfg.Limits
	accept := func(waiter latch.Waiter) bool {
		next, ok := waiter.(*write)
		return ok && next.canFollow(w, c.out.Bytes, floor)
	}
	for len(c.links) < limits.BatchWrites && reader.bytes < maxChainReadBytes {
		next, ok := w.t.latches.Absorb(&w.guard, accept).(*write)
		if !ok {
			break
		}
		next.endLatchWait()
		if err := next.beginEvaluation(); err != nil {
			next.end(err)
			continue
		}
		reader.advance(c.out.Chain, stored)
		err := next.compute(reader)
		// Close the store snapshot, so that the next request in the chain opens a new one. That
		// request's keys are not latched yet, so they may still change after this snapshot was
		// taken.
		stored.close()
		if next.lostRegistration(err) || err == nil && c.out.Bytes+next.out.Bytes > maxEffectBytes {
			err = errRestart
		}
		c.add(next, err)
		w.t.pipeline.Discharge(0)
	}
	if len(c.links) == 1 {
		return false
	}
	c.send()
	return true
}

// canFollow reports whether w may join the chain of requests that starts with head, and so commit
// in the same raft entry (see [writeChain]). The argument bytes is the size of the chain's effects
// so far. The argument floor is a revision that the cluster has already reached. w must not compare
// keys with any revision above floor, because the result could depend on the revisions that the
// chain will get.
func (w *write) canFollow(head *write, bytes int, floor int64) bool {
	return w.chainable && w.req.Auth == head.req.Auth &&
		bytes+w.out.Size <= head.t.cfg.Limits.BatchBytes && overlay.RevisionBound(w.req.Txn) <= floor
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
	c.out.Size += w.out.Size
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
	t := c.head.t
	if len(c.out.Chain) > 0 {
		c.out.Sender, c.out.Ctx, c.out.Auth = c, context.Background(), c.head.req.Auth
		if !t.pipeline.Enqueue(&c.out) {
			c.Abandon(t.NotOwner())
		}
		return
	}
	t.Confirm(t.ctx, func(g ownership.Grant, err error) {
		if err = c.head.checkConfirmed(g, err); err != nil {
			c.Abandon(err)
			return
		}
		c.letGo()
		c.out.Txn.Revision = g.First + 1
		c.Answer(pipeline.Outcome{Index: t.appliedIndex()})
	})
}

func (c *writeChain) letGo() {
	c.head.t.latches.Release(&c.head.guard)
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
	t.latches.Release(&c.head.guard)
}

// Answer implements pipeline.Sender.
func (c *writeChain) Answer(o pipeline.Outcome) {
	for _, l := range c.links {
		switch {
		case l.err == errRestart:
			if l.firstAnswer() {
				l.first.cfg.Workers.Go(func() { l.first.r.Do(l.req) })
			}
		case l.err != nil:
			l.answer(l.err)
		case len(l.result.Effects) == 0:
			c.out.Assigned().ResolveResponse(l.result)
			l.out.Txn.Revision = c.out.Txn.Revision - 1 + l.writes
			l.succeed(o.Index)
		default:
			c.out.Assigned().ResolveResponse(l.result)
			l.Answer(o)
		}
	}
}

// Abandon implements pipeline.Sender.
func (c *writeChain) Abandon(err error) {
	c.letGo()
	c.answer(err)
}

// Unsettled implements pipeline.Sender.
func (c *writeChain) Unsettled() {
	for _, l := range c.links {
		l.Unsettled()
	}
}

func (c *writeChain) answer(err error) {
	for _, l := range c.links {
		l.answer(err)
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
