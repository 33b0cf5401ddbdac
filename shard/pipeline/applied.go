package pipeline

import (
	"context"
	"slices"
	"time"

	"github.com/kvd-io/kvd/shard/shardstate"
)

// barrier is a pending call of [Pipeline.Barrier]. It waits for all batches with numbers up to the
// field upto. A batch is finished when it has applied, has failed, or could not get its revisions.
type barrier struct {
	upto uint64
	done func(ok bool)
}

// Applied is called by the apply goroutine when a batch of this pipeline's epoch was applied or
// rejected. It completes or fails the batch's writes.
func (p *Pipeline) Applied(seq uint64, rejection shardstate.Rejection, index uint64, began time.Time) {
	p.mu.Lock()
	if len(p.mu.inflight) == 0 || p.mu.inflight[0].seq != seq || rejection == shardstate.OutOfSequence {
		// The entry is a duplicate, or arrived out of sequence.
		p.mu.Unlock()
		return
	}
	b := p.mu.inflight[0]
	if rejection != shardstate.Accepted {
		p.mu.Unlock()
		p.failBatch(b)
		return
	}
	p.mu.inflight[0] = nil
	p.mu.inflight = p.mu.inflight[1:]
	p.mu.moved = true
	if !b.launched.IsZero() {
		took := p.env.Now().Sub(b.launched)
		p.env.GroupCommitter.committed(took)
		p.mu.pacer.observe(took, countRevisions(b.writes), len(b.cmd), p.env.GroupCommitter.busy.Load())
	}
	p.settleLocked(b)
	p.mu.Unlock()
	if b.steps != nil {
		p.stepsApplied(b)
		return
	}
	// Call Sender.Applied, which updates the key cache and releases the latches, before waking the
	// callers of [Pipeline.Barrier]. Those callers expect the writes to be complete.
	for _, w := range b.writes {
		w.Sender.Applied()
	}
	p.mu.Lock()
	for _, w := range b.writes {
		p.dischargeLocked(w.Size)
	}
	proposed := b.proposed
	p.wakeBarriersLocked()
	next := p.nextLocked()
	p.mu.Unlock()
	p.hand(next)
	if countRevisions(b.writes) >= respondApartFrom {
		go respondApplied(b.writes, index, proposed, began)
		return
	}
	respondApplied(b.writes, index, proposed, began)
}

// If an applied entry has at least respondApartFrom writes, their responses are sent on another
// goroutine. Sending them would otherwise take half of the apply goroutine's time.
const respondApartFrom = 64

// respondApplied sends the responses of applied writes. began is when their apply started.
func respondApplied(writes []*Write, index uint64, proposed, began time.Time) {
	o := Outcome{Index: index, Proposed: proposed, Applying: began, Responded: time.Now()}
	for _, w := range writes {
		w.Sender.Respond(o)
	}
}

// settleLocked marks a batch as finished. Raft may not have delivered the outcome of the batch's
// proposal yet, so the proposal stays in p.mu.settling until the method poll receives that outcome.
func (p *Pipeline) settleLocked(b *batch) {
	b.over = true
	if b.proposal != nil {
		p.mu.settling = append(p.mu.settling, b.proposal)
		b.proposal = nil
	}
}

// failBatch fails a batch that can never apply. It also ends the ownership, because no later batch
// of the epoch can apply either. If this process claims the next epoch, it proposes those later
// batches again.
func (p *Pipeline) failBatch(b *batch) {
	p.mu.Lock()
	p.mu.inflight = slices.DeleteFunc(p.mu.inflight, func(o *batch) bool { return o == b })
	p.settleLocked(b)
	p.mu.Unlock()
	p.env.End()
	for _, w := range b.writes {
		w.Sender.Abandon(p.env.NotOwner())
	}
	failSteps(b.steps, p.env.NotOwner())
}

// Stop stops the pipeline and fails the queued writes.
func (p *Pipeline) Stop() {
	p.mu.Lock()
	p.mu.stopped = true
	queue := p.mu.queue
	p.mu.queue, p.mu.queueBytes = nil, 0
	p.queueChangedLocked()
	steps := p.mu.steps
	p.mu.steps, p.mu.lazy, p.mu.lazyDecision = nil, 0, false
	waiting := p.mu.waiting
	p.mu.waiting = nil
	reservation := p.mu.reservation
	p.mu.reservation = nil
	var undecided []*Write
	for _, b := range p.mu.inflight {
		undecided = append(undecided, b.writes...)
	}
	p.mu.Unlock()
	p.env.GroupCommitter.ended(p)
	if reservation != nil {
		reservation.done(p.env.NotOwner())
	}
	for _, b := range waiting {
		b.done(false)
	}
	for _, w := range queue {
		w.Sender.Abandon(p.env.NotOwner())
	}
	failSteps(steps, p.env.NotOwner())
	// The outcome of these writes may now stay unknown for a long time.
	for _, w := range undecided {
		w.Sender.Undecided()
	}
}

// Barrier calls done(true) once every write that has requested a revision by now has finished. It
// calls done(false) if the ownership ends first.
func (p *Pipeline) Barrier(done func(ok bool)) {
	p.mu.Lock()
	if p.mu.stopped {
		p.mu.Unlock()
		done(false)
		return
	}
	if p.oldestTicketLocked() > p.mu.ticket {
		p.mu.Unlock()
		done(true)
		return
	}
	p.mu.waiting = append(p.mu.waiting, barrier{upto: p.mu.ticket, done: done})
	p.mu.Unlock()
	p.Hurry()
}

// oldestTicketLocked returns the number (ticket) of the oldest unfinished batch or undecided
// Prepare. If all have finished, it returns the next unused number.
func (p *Pipeline) oldestTicketLocked() uint64 {
	oldest := p.mu.ticket + 1
	if len(p.mu.inflight) > 0 {
		oldest = p.mu.inflight[0].ticket
	} else if p.mu.requesting != 0 {
		oldest = p.mu.requesting
	}
	for _, t := range p.mu.held {
		oldest = min(oldest, t)
	}
	return oldest
}

// wakeBarriersLocked completes the pending [Pipeline.Barrier] calls whose writes have all finished.
func (p *Pipeline) wakeBarriersLocked() {
	if len(p.mu.waiting) == 0 {
		return
	}
	oldest := p.oldestTicketLocked()
	n := 0
	for n < len(p.mu.waiting) && p.mu.waiting[n].upto < oldest {
		n++
	}
	if n == 0 {
		return
	}
	ready := p.mu.waiting[:n:n]
	p.mu.waiting = p.mu.waiting[n:]
	p.env.Go(func() {
		for _, b := range ready {
			b.done(true)
		}
	})
}

// Drain refuses new writes and waits until every admitted one has ended. Then the
// pipeline is stopped.
func (p *Pipeline) Drain(ctx context.Context) error {
	p.mu.Lock()
	if p.mu.stopped || p.mu.drained != nil {
		p.mu.Unlock()
		return p.env.NotOwner()
	}
	drained := make(chan struct{})
	p.mu.drained = drained
	if p.mu.admitted == 0 {
		p.mu.stopped = true
		close(drained)
	}
	p.mu.Unlock()
	select {
	case <-drained:
		return nil
	case <-p.env.Ctx.Done():
		return p.env.NotOwner()
	case <-ctx.Done():
		return ctx.Err()
	}
}
