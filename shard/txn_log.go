package shard

import (
	"time"

	"github.com/kvd-io/kvd/internal/base/invariants"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/shard/shardstate"
)

func (x *txnParts) prepareStep(p *txnPart) pipeline.Step {
	return pipeline.Step{Prepare: p.prepared, Hold: &p.hold, Done: func(err error) {
		if err != nil {
			x.prepareFailed(p, err)
			return
		}
		x.prepareApplied(p)
	}}
}

func (x *txnParts) decisionStep(d *decision) pipeline.Step {
	return pipeline.Step{Decision: &kvdpb.TxnDecision{Txn: []byte(d.txn), Revision: d.revision}, Done: func(err error) {
		if err == nil {
			x.decisionApplied(d)
			return
		}
		for _, req := range d.waiting {
			req.Done(nil, err)
		}
		if d.part != nil {
			x.decisionFailed(d.part, err)
		}
	}}
}

func (x *txnParts) abortStep(q *inquiry) pipeline.Step {
	return pipeline.Step{Abort: q.record, Done: func(err error) {
		if err != nil {
			q.req.Done(nil, err)
			return
		}
		x.abortApplied(q)
	}}
}

func (x *txnParts) forgetStep(id string) pipeline.Step {
	return pipeline.Step{Forget: []byte(id), Done: func(err error) {
		if err == nil {
			x.mu.Lock()
			defer x.mu.Unlock()
			delete(x.mu.records, id)
		}
	}}
}

func (x *txnParts) prepareApplied(p *txnPart) {
	x.mu.Lock()
	p.phase = partPrepared
	p.floor = x.mu.learned
	req := p.req
	x.abortSurrenderedLocked()
	x.mu.Unlock()
	x.t.replyPart(req, &kvdpb.PartReply{})
	x.recover()
}

// decisionApplied finishes a prepared transaction whose commit or abort has been applied. It
// releases the latches, and queues the decisions of other transactions that had to wait for this
// one.
func (x *txnParts) decisionApplied(d *decision) {
	x.mu.Lock()
	// Look the transaction up by its ID, because d.part is not reliable. It is nil for an abort
	// that was sent while the transaction's Prepare was in flight. It is outdated for a repeated
	// abort, because the first abort has already removed the transaction.
	p := x.mu.byID[d.txn]
	if p != nil && p.phase != partPrepared {
		p = nil
	}
	told := d.waiting
	if p != nil {
		told = append(told, p.waiting...)
		p.waiting = nil
		x.removeLocked(p)
		// For a parallel commit, store the record of the outcome under the same lock that removed
		// the prepared transaction p. A query for the outcome then always finds either p or the
		// record.
		if r := x.applied.Records[d.txn]; r != nil && p.prepared.Staged != nil && !x.mu.closed {
			x.mu.records[d.txn] = &settling{record: r, since: time.Now()}
		}
		x.sendDueLocked()
	}
	x.mu.Unlock()
	if p != nil {
		if d.revision != 0 {
			effects, _ := shardstate.EffectsOf(p.prepared.GetEffects())
			x.t.heads.Applied(d.revision, effects)
			for _, txn := range p.stagedTxns() {
				x.t.heads.Applied(txn.Revision, txn.Effects)
			}
		}
		if invariants.Enabled && !p.lazy {
			p.w.checkLatched()
		}
		if g := p.group; g != nil {
			x.unapplied.CompareAndSwap(g.writes, nil)
			close(g.writes.applied)
			p.endTurn()
		} else {
			x.t.latches.Release(&p.w.guard)
		}
		x.t.pipeline.Unhold(&p.hold, p.w.out.Size)
	}
	for _, req := range told {
		x.t.replyPart(req, &kvdpb.PartReply{})
	}
}

// abortApplied responds to q, a query for the outcome of a cross-shard transaction. The transaction
// had no outcome when q arrived, so the shard proposed to abort it. abortApplied is called once
// that log entry has applied.
func (x *txnParts) abortApplied(q *inquiry) {
	id := string(q.record.GetTxn())
	r := x.applied.Records[id]
	x.mu.Lock()
	if r != nil && x.mu.records[id] == nil && !x.mu.closed {
		x.mu.records[id] = &settling{record: r, since: time.Now()}
	}
	x.mu.Unlock()
	if r == nil {
		q.req.Done(nil, x.t.Ambiguous(ErrLatchLost))
		return
	}
	x.t.replyPart(q.req, x.outcomeOf(r))
	x.recover()
}

// prepareFailed releases the latches of a transaction whose Prepare is not in the log, and returns
// err to the coordinator.
func (x *txnParts) prepareFailed(p *txnPart, err error) {
	x.remove(p)
	p.w.letGo()
	p.req.Done(nil, err)
}

// decisionFailed handles a commit or abort decision that could not be logged. It marks the decision
// as not sent, and fails the requests that were waiting for it.
func (x *txnParts) decisionFailed(p *txnPart, err error) {
	x.mu.Lock()
	p.sent = false
	told := p.waiting
	p.waiting = nil
	x.mu.Unlock()
	for _, req := range told {
		req.Done(nil, err)
	}
}
