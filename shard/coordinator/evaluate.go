package coordinator

import (
	"errors"
	"slices"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/eval"
)

// evaluate evaluates the transactions that are ready in all their shards, and removes the others
// from the group.
func (g *group) evaluate() {
	var later, blocked []*txn
	reached := g.reachedRevision()
	g.txns = slices.DeleteFunc(g.txns, func(x *txn) bool {
		status, failed := x.status()
		switch err := x.Ctx.Err(); {
		case err != nil:
			g.c.fail(x, err)
		case x.joins:
			if failed == nil && status == kvdpb.GroupTxnReply_READY && g.evaluateJoined(x, reached) {
				return false
			}
			g.c.fail(x, ErrRetry)
		case failed != nil:
			if err := g.refused(x, failed); err != nil {
				g.c.fail(x, err)
			} else {
				later = append(later, x)
			}
		case status == kvdpb.GroupTxnReply_READY && x.req == nil:
			g.addEvaluated(x)
			return false
		case status == kvdpb.GroupTxnReply_READY:
			switch err := g.tryEvaluate(x, reached); {
			case err == nil:
				x.leaveSet()
				return false
			case errors.Is(err, errLater):
				later = append(later, x)
			default:
				g.c.fail(x, err)
			}
		case status == kvdpb.GroupTxnReply_FULL:
			later = append(later, x)
		case x.req == nil:
			g.c.fail(x, ErrRetry)
		case status == kvdpb.GroupTxnReply_BLOCKED:
			x.leaveSet()
			blocked = append(blocked, x)
		case status == kvdpb.GroupTxnReply_UNREGISTERED:
			x.leaveSet()
			go g.c.registerLeases(x)
		default:
			g.c.fail(x, ErrRetry)
		}
		return true
	})
	if len(later)+len(blocked) > 0 {
		g.c.requeue(later...)
		g.c.block(blocked)
	}
}

// status combines the owners' responses for a transaction. failed is a shard that is not reserved.
func (x *txn) status() (status kvdpb.GroupTxnReply_Status, failed *participant) {
	for i := range x.parts {
		p := &x.parts[i]
		if p.shard.reply == nil {
			return 0, p.shard
		}
		status = max(status, p.reply().GetStatus())
	}
	return status, nil
}

func (p *part) reply() *kvdpb.GroupTxnReply { return p.shard.reply.Txns[p.index] }

// refused notes that a shard of x could not be reserved. It returns nil if x should wait for it.
func (g *group) refused(x *txn, p *participant) error {
	x.refusals++
	switch {
	case p.stalled:
		x.stalls++
	case errors.Is(p.acquireErr, errRemoteOwner):
		return ErrRetry
	case p.acquireErr != nil && g.cluster.Delivery(p.acquireErr) == Failed:
		return p.acquireErr
	}
	// A transaction must not keep its latches in healthy shards while it waits for a failed one. If
	// the shard is merely slow or busy, expiredLocked limits the wait.
	if !p.stalled && p.acquireErr != nil {
		x.leaveSet()
		if x.req == nil {
			return ErrRetry
		}
	}
	return nil
}

// reachedRevision returns a revision that is below all revisions that the group can get.
func (g *group) reachedRevision() (revision int64) {
	if grant, ok := g.c.cfg.Sequencer.TryCurrent(); ok {
		return grant.First
	}
	for _, p := range g.shards {
		revision = max(revision, p.reply.GetFloor())
	}
	return revision
}

// tryEvaluate evaluates x on the effects of the group's earlier transactions. It returns errLater,
// ErrLarge or ErrRetry if x cannot be part of this group.
func (g *group) tryEvaluate(x *txn, reached int64) error {
	// The result must not depend on the numbers that replace the placeholder revisions.
	if eval.RevisionBound(x.req) > reached && g.changesKeysOf(x) {
		return errLater
	}
	// Effects can be larger than their requests, for example with ignore_value.
	if slices.ContainsFunc(x.parts, func(p part) bool { return p.shard.effectBytes > 2*maxShardBytes }) {
		return errLater
	}
	ctx, discard := memlimit.Temporary(x.Ctx)
	x.discard = discard
	x.result, x.err = eval.Txn(ctx, newReader(g, x), x.req, eval.Bounds{})
	if errors.Is(x.err, errLater) || errors.Is(x.err, ErrLarge) || errors.Is(x.err, ErrRetry) {
		discard()
		return x.err
	}
	if x.err == nil && len(x.result.Effects) > 0 {
		revision, writer, effects := eval.ProvisionalRevision(g.revisions.Count), x.Writer.Append(nil), x.result.Effects
		g.revisions.Count++
		if g.changes.Add(revision, effects) {
			g.deliverWithDecision = true
		}
		for i := range effects {
			x.partOf(effects[i].Key).shard.addEffect(revision, writer, &effects[i], int64(i))
		}
	}
	g.accept(x)
	return nil
}

func (g *group) changesKeysOf(x *txn) bool {
	changed := func(k *kvdpb.KeyAccess) bool { return g.changes.Overlaps(keyspace.Span{Start: k.Start, End: k.End}) }
	return slices.ContainsFunc(x.parts, func(p part) bool { return slices.ContainsFunc(p.keys, changed) })
}

// addEvaluated adds a transaction that was evaluated under latches of its own. These show that it
// conflicts with no other transaction of the group.
func (g *group) addEvaluated(x *txn) {
	revision, writer := eval.ProvisionalRevision(g.revisions.Count), x.Writer.Append(nil)
	g.revisions.Count++
	for i, e := range x.evaluated {
		p := x.parts[i].shard
		for j := range e.Effects {
			p.addEffect(revision, writer, &e.Effects[j], e.Subs[j])
		}
		g.deliverWithDecision = g.deliverWithDecision || hasBulkDelete(e.Effects)
		// The owner keeps the latches for as long as the group needs them.
		g.release(p.owner, x.latchedBy)
	}
	g.accept(x)
}

func (g *group) accept(x *txn) {
	x.writes = g.revisions.Count
	for i := range x.parts {
		x.parts[i].shard.used++
	}
}

func (p *participant) addEffect(revision int64, writer []byte, e *mvcc.Effect, sub int64) {
	if p.writes == nil {
		p.writes = make([]command.Txn, 0, len(p.request))
	}
	if len(p.writes) == 0 || p.writes[len(p.writes)-1].Revision != revision {
		p.writes = append(p.writes, command.Txn{Revision: revision, Writer: writer})
	}
	t := &p.writes[len(p.writes)-1]
	t.Effects, t.Subs = append(t.Effects, *e), append(t.Subs, sub)
	p.effectBytes += command.EffectSize(e)
}

func hasBulkDelete(effects []mvcc.Effect) bool {
	return slices.ContainsFunc(effects, func(e mvcc.Effect) bool { return e.Bulk != nil })
}
