package pipeline

import (
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/ownership"
)

// send proposes the pending commands that need no new revisions: batches to retry, the command that
// completes a merge, and steps of cross-shard transactions. The [GroupCommitter] proposes the
// queued writes.
func (p *Pipeline) send() {
	if !p.turn.TryLock() {
		p.turnWanted.Add(1)
		p.turn.Lock()
		p.turnWanted.Add(-1)
	}
	proposed := false
	for {
		b := p.unproposed()
		if b == nil {
			b = p.launchAbsorb()
		}
		if b == nil {
			b = p.launchSteps()
		}
		if b == nil || !p.propose(b) {
			break
		}
		proposed = true
	}
	p.turn.Unlock()
	if proposed {
		p.env.GroupCommitter.watch(p)
	}
	p.advance()
}

// propose proposes a batch to raft, and reports whether raft accepted the proposal. If not, the
// pipeline backs off and retries later.
func (p *Pipeline) propose(b *batch) bool {
	if invariants.Enabled {
		p.checkTurn()
	}
	cmd := b.cmd
	if b.history {
		cmd = command.CompressHistory(cmd)
	}
	proposal, err := p.env.Propose(cmd)
	if err != nil {
		if errors.Is(err, multiraft.ErrTooLarge) {
			// The limits on request size should make this impossible.
			p.env.Log.Error("batch is too large for the log", zap.Int("bytes", len(b.cmd)), zap.Error(err))
			p.failBatch(b)
		}
		p.pause()
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if b.proposed.IsZero() {
		b.proposed = time.Now()
	}
	if b.over {
		p.mu.settling = append(p.mu.settling, proposal)
	} else {
		b.proposal = proposal
	}
	return true
}

// unproposed returns the oldest unapplied batch that still has to be proposed to raft, or proposed
// again. It returns nil if there is none, or if the pipeline is backing off.
func (p *Pipeline) unproposed() *batch {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.paused {
		return nil
	}
	for _, b := range p.mu.inflight {
		if b.proposal == nil {
			return b
		}
	}
	return nil
}

// gather takes the next batch of writes off the queue, skipping canceled writes, and records that
// the batch is requesting revisions. It also reports whether a delayed commit decision
// ([Step.Lazy]) must be sent now. overlap allows further requests behind this one.
func (p *Pipeline) gather(overlap bool) (writes []*Write, ticket uint64, decisionDue bool) {
	l := &p.env.Limits
	var gone []*Write
	p.mu.Lock()
	if p.env.Serves() && p.writesReadyLocked() {
		n, size, count := 0, 0, 0
		for n < len(p.mu.queue) && count < l.BatchWrites {
			w := p.mu.queue[n]
			if w.Ctx.Err() != nil {
				gone = append(gone, w)
			} else if len(writes) > 0 && (size+w.Bytes > l.BatchBytes || w.Auth != writes[0].Auth || w.Foreign != nil || writes[0].Foreign != nil) {
				break
			} else {
				size, count = size+w.Bytes, count+w.revisions()
				writes = append(writes, w)
			}
			p.mu.queueBytes -= w.Bytes
			n++
		}
		clear(p.mu.queue[:n])
		p.mu.queue = p.mu.queue[n:]
		p.queueChangedLocked()
		p.mu.reservedLast = false
		if len(writes) > 0 {
			ticket = p.beginRequestLocked(overlap, size)
		}
	}
	decisionDue = p.decisionDueLocked()
	p.mu.Unlock()
	for _, w := range gone {
		w.Sender.Abandon(w.Ctx.Err())
	}
	return writes, ticket, decisionDue
}

// launch turns writes that have their revisions into a batch, and adds it to the batches in flight.
// The caller proposes the batch. launch returns nil if this replica's ownership has ended.
func (p *Pipeline) launch(writes []*Write, ticket uint64) *batch {
	b := &batch{ticket: ticket, writes: writes}
	p.mu.Lock()
	p.endRequestLocked()
	// If the pipeline has stopped while a cross-shard transaction is undecided, fail the writes.
	// They must follow that transaction's commit decision in the log, but Stop has dropped the
	// queued decisions.
	stopped, handed := p.mu.stopped, p.mu.handed || p.mu.stopped && len(p.mu.held) > 0
	if !handed {
		b.lazy = p.launchLazyLocked(ticket)
		p.launchLocked(b)
	}
	p.mu.Unlock()
	switch {
	case handed:
		// Fail the writes. The revisions that they were assigned are never used.
		for _, w := range writes {
			w.Sender.Abandon(p.env.NotOwner())
		}
		return nil
	case stopped:
		// Like all writes in flight, these writes are proposed again or failed when the next
		// ownership claim applies.
		for _, w := range writes {
			w.Sender.Undecided()
		}
		return nil
	}
	return b
}

// launchLocked gives a batch of writes the epoch's next sequence number, encodes it, and adds it to
// the batches in flight.
func (p *Pipeline) launchLocked(b *batch) {
	c := command.Batch{Epoch: p.env.Epoch, Seq: p.mu.nextSeq}
	if foreign := b.writes[0].Foreign; foreign != nil {
		c.History, c.Txns = true, foreign
	} else {
		writes := expandChains(b.writes)
		c.Txns = txnsOf(writes)
		nameWriters(c.Txns, writes)
	}
	b.seq, b.launched = p.mu.nextSeq, p.env.Now()
	b.cmd, b.history = c.Encode(), c.History
	b.proposal = nil
	p.mu.nextSeq++
	p.mu.inflight = append(p.mu.inflight, b)
	if invariants.Enabled {
		p.checkLaunchLocked()
	}
}

// txnsOf returns the transactions of writes, for encoding in a command.
func txnsOf(writes []*Write) []command.Txn {
	txns := make([]command.Txn, len(writes))
	for i, w := range writes {
		txns[i] = w.Txn
	}
	return txns
}

// nameWriters sets the Writer of each transaction to the encoded identity of the client that sent
// it.
func nameWriters(txns []command.Txn, writes []*Write) {
	var names []byte
	for i, w := range writes {
		if i > 0 && *w.Writer == *writes[i-1].Writer {
			txns[i].Writer = txns[i-1].Writer
			continue
		}
		at := len(names)
		names = w.Writer.Append(names)
		txns[i].Writer = names[at:len(names):len(names)]
	}
}

// failOldAuth fails writes that were authorized under an outdated auth version. They got no
// revisions.
func (p *Pipeline) failOldAuth(writes []*Write) {
	p.mu.Lock()
	p.endRequestLocked()
	p.wakeBarriersLocked()
	p.mu.Unlock()
	for _, w := range writes {
		w.Sender.Abandon(ownership.ErrOldAuth)
	}
	p.Kick()
}

// requeue returns writes that got no revisions to the head of the queue, or fails them if the
// ownership has ended. They are retried immediately if the sequencer request was canceled
// (givenUp), and otherwise after a delay.
func (p *Pipeline) requeue(writes []*Write, givenUp bool) {
	p.mu.Lock()
	p.endRequestLocked()
	p.wakeBarriersLocked()
	stopped := p.mu.stopped
	if !stopped {
		p.mu.paused = p.mu.paused || !givenUp
		p.mu.queue = append(append(make([]*Write, 0, len(writes)+len(p.mu.queue)), writes...), p.mu.queue...)
		for _, w := range writes {
			p.mu.queueBytes += w.Bytes
		}
		p.queueChangedLocked()
	}
	p.mu.Unlock()
	if stopped {
		for _, w := range writes {
			w.Sender.Abandon(p.env.NotOwner())
		}
	}
	p.Kick()
}
