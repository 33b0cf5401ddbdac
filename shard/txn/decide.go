package txn

import (
	"cmp"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/pipeline"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// decision is the outcome of a cross-shard transaction that is about to be logged in a
// participating shard. revision is 0 for an abort. part is nil if this owner has not prepared the
// transaction.
type decision struct {
	txn      string
	revision int64
	part     *part
	waiting  []*Request
}

// doDecide records a transaction's outcome, and responds once the shard's log has it.
func (x *Table) doDecide(req *Request, d *kvdpb.PartDecide) {
	txn, revision := string(req.Part.GetTxn()), d.GetRevision()
	x.mu.Lock()
	p := x.mu.byID[txn]
	switch {
	case x.mu.closed:
		x.mu.Unlock()
		req.Done(nil, x.env.NotOwner())
	case p != nil && p.phase == partPrepared && p.prepared.Staged != nil && revision != 0 && revision != p.prepared.Staged.LastRevision:
		// Applying this decision would give the shard a revision that differs from its store's.
		x.mu.Unlock()
		req.Done(nil, ErrLatchLost)
	case p != nil && p.phase == partPrepared:
		p.waiting = append(p.waiting, req)
		if d.GetLazy() && p.commitLazilyLocked(revision) {
			x.mu.Unlock()
			p.endTurn()
			x.env.Pipeline.Decided()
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
		req.Done(nil, x.env.NotOwner())
	case p != nil && p.phase == partPreparing:
		// The abort must follow the part in the log. Make the sender retry.
		p.aborted = true
		x.mu.Unlock()
		req.Done(nil, x.env.NotOwner())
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
func (x *Table) decide(id string, revision int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if p := x.mu.byID[id]; p != nil && p.phase == partPrepared && !p.decided && !x.mu.closed {
		x.decideLocked(p, revision)
		x.sendDueLocked()
	}
}

// decideLocked records in memory the outcome of a prepared transaction: its commit revision, or 0
// for an abort.
func (x *Table) decideLocked(p *part, revision int64) {
	if p.decided {
		if p.revision != revision {
			x.env.Log.DPanic("a transaction has two outcomes", zap.Int64("first", p.revision), zap.Int64("second", revision))
		}
		return
	}
	p.decided, p.revision = true, revision
	x.setAwaitedLocked(p, nil)
	x.mu.learned = max(x.mu.learned, revision)
}

// sendDueLocked queues the transaction outcomes that may be logged now. It must do so under the
// lock, or another goroutine could queue an outcome with a higher revision first.
func (x *Table) sendDueLocked() {
	due := x.dueLocked()
	if len(due) > 0 {
		x.env.Pipeline.EnqueueDecisions(due)
	}
}

// dueLocked returns the transaction outcomes that may be logged now. An abort may always be logged.
// Commits must be logged in revision order (rule 1 of anchor.go), so they are returned only if no
// transaction is undecided.
func (x *Table) dueLocked() []pipeline.Step {
	var due []pipeline.Step
	var commits []*part
	undecided := false
	for _, p := range x.mu.byID {
		switch {
		case p.phase != partPrepared || p.sent:
		case !p.decided:
			undecided = true
		case p.revision == 0:
			due = append(due, p.dueLocked())
		default:
			commits = append(commits, p)
		}
	}
	if undecided {
		return due
	}
	slices.SortFunc(commits, func(a, b *part) int { return cmp.Compare(a.revision, b.revision) })
	for _, c := range commits {
		due = append(due, c.dueLocked())
	}
	return due
}

func (p *part) dueLocked() pipeline.Step {
	p.sent = true
	s := p.x.decisionStep(&decision{txn: p.id, revision: p.revision, part: p})
	s.Lazy, s.Hold = p.lazy, &p.hold
	return s
}

// send queues a transaction step in the write pipeline, or fails the step if the pipeline rejects
// it. The decisions of prepared transactions use sendDueLocked instead.
func (x *Table) send(s pipeline.Step) {
	if err := x.env.Pipeline.EnqueueStep(s); err != nil {
		s.Done(err)
	}
}

func (x *Table) decisionStep(d *decision) pipeline.Step {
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

// decisionApplied finishes a prepared transaction whose commit or abort has been applied. It
// releases the latches, and queues the decisions of other transactions that had to wait for this
// one.
func (x *Table) decisionApplied(d *decision) {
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
		if r := x.env.Applied.Records[d.txn]; r != nil && p.prepared.Staged != nil && !x.mu.closed {
			x.mu.records[d.txn] = &settling{record: r, since: time.Now()}
		}
		x.sendDueLocked()
	}
	x.mu.Unlock()
	if p != nil {
		if d.revision != 0 {
			effects, _ := shardstate.EffectsOf(p.prepared.GetEffects())
			x.env.Heads.Applied(d.revision, effects)
			for _, txn := range p.stagedTxns() {
				x.env.Heads.Applied(txn.Revision, txn.Effects)
			}
		}
		if invariants.Enabled && !p.lazy {
			x.env.Latches.CheckHeld(p.latches)
		}
		if g := p.group; g != nil {
			x.unapplied.CompareAndSwap(g.writes, nil)
			close(g.writes.applied)
			p.endTurn()
		} else {
			x.env.Latches.Release(&p.guard)
		}
		x.env.Pipeline.Unhold(&p.hold, p.size)
	}
	for _, req := range told {
		x.reply(req, &kvdpb.PartReply{})
	}
}

// decisionFailed handles a commit or abort decision that could not be logged. It marks the decision
// as not sent, and fails the requests that were waiting for it.
func (x *Table) decisionFailed(p *part, err error) {
	x.mu.Lock()
	p.sent = false
	told := p.waiting
	p.waiting = nil
	x.mu.Unlock()
	for _, req := range told {
		req.Done(nil, err)
	}
}
