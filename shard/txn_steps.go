package shard

import (
	"bytes"
	"math"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/base/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/version"
)

// decision is the outcome of a cross-shard transaction that is about to be logged in a
// participating shard. revision is 0 for an abort. part is nil if this owner has not prepared the
// transaction.
type decision struct {
	txn      string
	revision int64
	part     *txnPart
	waiting  []*Request
}

// inquiry is a pending query for the outcome of a transaction that has no record in this shard. The
// shard aborts such a transaction, and responds to the query once the abort is logged.
type inquiry struct {
	record *kvdpb.TxnRecord
	req    *Request
}

func (x *txnParts) doPrepare(req *Request, prepared *kvdpb.Prepared) {
	canCommit := x.canCommit()
	x.mu.Lock()
	p := x.mu.byID[string(req.Part.GetTxn())]
	if p != nil && p.phase == partPrepared && req.Part.GetEpoch() == x.t.epoch {
		x.mu.Unlock()
		x.t.replyPart(req, &kvdpb.PartReply{})
		return
	}
	if p = x.latchedLocked(req); p == nil || !canCommit {
		x.mu.Unlock()
		req.Done(nil, ErrLatchLost)
		return
	}
	if len(x.mu.groups) > 0 {
		x.delayPrepareLocked(req, prepared)
		x.mu.Unlock()
		return
	}
	if err := p.admits(prepared.GetEffects()); err != nil {
		x.mu.Unlock()
		req.Done(nil, err)
		return
	}
	p.prepared = &kvdpb.Prepared{
		Txn: req.Part.GetTxn(), Anchor: prepared.GetAnchor(), Spans: p.latch.GetSpans(),
		Effects: prepared.GetEffects(), Participants: prepared.GetParticipants(), Leases: p.latch.GetLeases(),
	}
	if x.t.Level() >= version.Level3 {
		p.prepared.Writer = req.Writer.Append(nil)
	}
	p.phase, p.req, p.since = partPreparing, req, time.Now()
	p.timer.Stop()
	x.mu.Unlock()
	if invariants.Enabled {
		p.w.checkLatched()
	}
	x.send(x.prepareStep(p))
}

// delayPrepareLocked makes a Prepare wait for the commit groups that the shard has admitted. No
// further group is admitted meanwhile.
func (x *txnParts) delayPrepareLocked(req *Request, prepared *kvdpb.Prepared) {
	x.mu.delayedPrepares++
	x.mu.afterGroups = append(x.mu.afterGroups, func() {
		x.doPrepare(req, prepared)
		x.mu.Lock()
		defer x.mu.Unlock()
		x.mu.delayedPrepares--
	})
}

func (x *txnParts) resumePreparesLocked() {
	for _, prepare := range x.mu.afterGroups {
		x.t.cfg.Workers.Go(prepare)
	}
	x.mu.afterGroups = nil
}

// admits validates a coordinator's effects, so that nothing enters the log that could fail to
// apply.
func (p *txnPart) admits(es []*kvdpb.KeyEffect) error {
	size := 0
	// seen has the last effect on each key.
	seen := make(map[string]*kvdpb.KeyEffect, len(es))
	subs := make(map[int64]bool, len(es))
	for _, e := range es {
		ke := shardstate.EffectOf(e)
		size += command.EffectSize(&ke)
		switch {
		case !p.writes(e.GetKey()) || !keyspace.Valid(e.GetKey()):
			return ErrLatchLost
		case !follows(seen[string(e.GetKey())], e) || subs[e.GetSub()] || e.GetSub() < 0:
			return rpctypes.ErrGRPCDuplicateKey
		case e.GetEnded() != nil && p.x.t.Level() < version.Level1:
			// Deleting a key that the same transaction has put needs compatibility level 1. The
			// shard's log will reach the cluster's level shortly, so make the coordinator retry.
			return ErrLatchLost
		case ke.Bulk != nil && (p.x.t.Level() < version.Level5 || !p.w.coverage().Writes(ke.BulkSpan())):
			return ErrLatchLost
		case ke.Bulk != nil && (!ke.Tombstone || ke.Bulk.Count < 1 || ke.BulkSpan().Empty()):
			return rpctypes.ErrGRPCInvalidClientAPIVersion
		case !e.GetTombstone() && (e.GetVersion() < 1 || e.GetCreate() < 0):
			return rpctypes.ErrGRPCInvalidClientAPIVersion
		}
		seen[string(e.GetKey())], subs[e.GetSub()] = e, true
	}
	if size > maxEffectBytes {
		return rpctypes.ErrGRPCRequestTooLarge
	}
	return nil
}

// follows reports whether one transaction may change a key twice: first with the effect before, and
// then with e. before is nil if e is the key's first change. Two sequences are allowed:
//   - A put and then a deletion, if the deletion's Ended field describes that put.
//   - The deletion of a key that existed before the transaction, and then a put.
func follows(before, e *kvdpb.KeyEffect) bool {
	switch {
	case before == nil || (before.GetTombstone() && before.GetEnded() == nil && !e.GetTombstone()):
		return e.GetEnded() == nil
	case before.GetTombstone() || !e.GetTombstone():
		return false
	}
	return e.GetEnded() != nil && e.GetEnded().GetSub() == before.GetSub() && e.GetSub() > before.GetSub() &&
		e.GetEnded().GetVersion() == before.GetVersion() && e.GetEnded().GetCreate() == before.GetCreate()
}

// doDecide records a transaction's outcome, and responds once the shard's log has it.
func (x *txnParts) doDecide(req *Request, d *kvdpb.PartDecide) {
	txn, revision := string(req.Part.GetTxn()), d.GetRevision()
	x.mu.Lock()
	p := x.mu.byID[txn]
	switch {
	case x.mu.closed:
		x.mu.Unlock()
		req.Done(nil, x.t.NotOwner())
	case p != nil && p.phase == partPrepared:
		p.waiting = append(p.waiting, req)
		if d.GetLazy() && p.commitLazilyLocked(revision) {
			x.mu.Unlock()
			p.endTurn()
			x.t.pipeline.Decided()
			return
		}
		x.decideLocked(p, revision)
		x.sendDueLocked()
		x.mu.Unlock()
	case p != nil && revision != 0:
		// The transaction has committed, but this replica has not applied its Prepare yet. A
		// transaction commits only after it has prepared in all its shards, so the Prepare is about
		// to apply. Make the sender retry.
		x.mu.Unlock()
		req.Done(nil, x.t.NotOwner())
	case p != nil && p.group != nil && p.phase == partPreparing:
		// The abort must follow the part in the log. Make the sender retry.
		p.aborted = true
		x.mu.Unlock()
		req.Done(nil, x.t.NotOwner())
	default:
		// Release the latches, so that the transaction cannot prepare here later.
		latched := p != nil && p.granted()
		if latched {
			x.removeLocked(p)
		}
		x.mu.Unlock()
		if latched {
			p.letGo()
		}
		x.send(x.decisionStep(&decision{txn: txn, revision: revision, waiting: []*Request{req}}))
	}
}

// decide queues the outcome of a transaction for the log, if the transaction is prepared here and
// still undecided. A revision of 0 means an abort.
func (x *txnParts) decide(id string, revision int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if p := x.mu.byID[id]; p != nil && p.phase == partPrepared && !p.decided && !x.mu.closed {
		x.decideLocked(p, revision)
		x.sendDueLocked()
	}
}

// decideLocked records in memory the outcome of a prepared transaction: its commit revision, or 0
// for an abort.
func (x *txnParts) decideLocked(p *txnPart, revision int64) {
	if p.decided {
		if p.revision != revision {
			x.t.log.DPanic("a transaction has two outcomes", zap.Int64("first", p.revision), zap.Int64("second", revision))
		}
		return
	}
	p.decided, p.revision = true, revision
	x.setAwaitedLocked(p, nil)
	x.mu.learned = max(x.mu.learned, revision)
}

// sendDueLocked queues the transaction outcomes that may be logged now. It must do so under the
// lock, or another goroutine could queue an outcome with a higher revision first.
func (x *txnParts) sendDueLocked() {
	due := x.dueLocked()
	if len(due) > 0 {
		x.t.pipeline.EnqueueDecisions(due)
	}
}

// dueLocked returns the transaction outcomes that may be logged now. An abort may always be logged.
// Commits must be logged in revision order (invariant 4 of [txnParts]). So a commit is returned
// only if no undecided transaction can get a lower revision.
func (x *txnParts) dueLocked() []pipeline.Step {
	var due []pipeline.Step
	var commits []*txnPart
	for _, p := range x.mu.byID {
		switch {
		case p.phase != partPrepared || !p.decided || p.sent:
		case p.revision == 0:
			due = append(due, p.dueLocked())
		default:
			commits = append(commits, p)
		}
	}
	slices.SortFunc(commits, func(a, b *txnPart) int { return int(min(max(a.revision-b.revision, -1), 1)) })
	floor := int64(math.MaxInt64)
	for _, p := range x.mu.byID {
		if p.phase == partPrepared && !p.decided {
			floor = min(floor, p.floor)
		}
	}
	for _, c := range commits {
		if c.revision > floor {
			break
		}
		due = append(due, c.dueLocked())
	}
	return due
}

func (p *txnPart) dueLocked() pipeline.Step {
	p.sent = true
	s := p.x.decisionStep(&decision{txn: p.id, revision: p.revision, part: p})
	s.Lazy, s.Hold = p.lazy, &p.hold
	return s
}

// send queues a transaction step in the write pipeline, or fails the step if the pipeline rejects
// it. The decisions of prepared transactions use sendDueLocked instead.
func (x *txnParts) send(s pipeline.Step) {
	if err := x.t.pipeline.EnqueueStep(s); err != nil {
		s.Done(err)
	}
}

// doInquire responds to a query for the outcome of a transaction whose record belongs in this shard
// (its anchor). It aborts a transaction that has no outcome and is not about to commit.
func (x *txnParts) doInquire(req *Request, q *kvdpb.PartInquire) {
	record := &kvdpb.TxnRecord{Txn: req.Part.GetTxn(), Anchor: q.GetRecord().GetAnchor(), Participants: q.GetRecord().GetParticipants()}
	if err := x.t.Serveable([]keyspace.Span{keyspace.Key(record.GetAnchor())}); err != nil {
		req.Done(nil, err)
		return
	}
	x.mu.Lock()
	if s := x.mu.records[string(record.GetTxn())]; s != nil {
		x.mu.Unlock()
		x.t.replyPart(req, x.outcomeOf(s.record))
		return
	}
	p := x.mu.byID[string(record.GetTxn())]
	staged := p != nil && p.phase == partPrepared && p.prepared.Staged != nil
	if (staged || p != nil && p.group != nil) && !bytes.Equal(record.Anchor, x.t.Served().Start) {
		// The query is about a shard that was merged into this one. That shard had no part.
		p, staged = nil, false
	}
	if staged {
		x.mu.Unlock()
		x.t.replyPart(req, &kvdpb.PartReply{Outcome: kvdpb.PartReply_STAGED})
		return
	}
	pending := p != nil && (p.phase == partCommitting || p.group != nil || !q.GetForce())
	mine := p != nil && !pending && p.phase == partLatched
	if mine {
		x.removeLocked(p)
	}
	x.mu.Unlock()
	if pending {
		x.t.replyPart(req, &kvdpb.PartReply{Outcome: kvdpb.PartReply_PENDING})
		return
	}
	if mine {
		p.letGo()
	}
	x.send(x.abortStep(&inquiry{record: record, req: req}))
}

// outcomeOf builds the response to a query for a transaction's outcome, from a record that this
// replica has applied.
//
// An abort record does not prove that the transaction never committed. If the transaction committed
// and its record was removed, a later query also writes an abort record (invariant 8 of
// [txnParts]). So outcomeOf also checks the recently removed commit records.
func (x *txnParts) outcomeOf(r *kvdpb.TxnRecord) *kvdpb.PartReply {
	revision := r.GetRevision()
	if revision == 0 {
		var horizon int64
		if revision, horizon = x.forgotten.lookup(r.GetTxn()); revision == 0 {
			return &kvdpb.PartReply{Outcome: kvdpb.PartReply_ABORTED, Horizon: &horizon}
		}
	}
	return &kvdpb.PartReply{Outcome: kvdpb.PartReply_COMMITTED, Revision: revision}
}

// forget queues the removal of a transaction's record, after all participants have applied the
// outcome.
func (x *txnParts) forget(id string, lazy bool) {
	x.mu.Lock()
	known := x.mu.records[id] != nil && !x.mu.closed
	x.mu.Unlock()
	if known {
		s := x.forgetStep(id)
		s.Lazy = lazy
		x.send(s)
	}
}
