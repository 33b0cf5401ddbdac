package pipeline

import (
	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/shard/ownership"
)

// checkTurn asserts that the mutex p.turn is locked. It cannot tell whether the caller is the
// goroutine that locked it.
func (p *Pipeline) checkTurn() {
	invariants.Assert(!p.turn.TryLock(), "pipeline: a batch is launched or proposed without the turn")
}

// checkLaunchLocked asserts that the newest batch was allowed to be put in flight: it is in
// sequence, and it overtakes no earlier write or transaction decision.
func (p *Pipeline) checkLaunchLocked() {
	p.checkTurn()
	n := len(p.mu.inflight)
	b := p.mu.inflight[n-1]
	invariants.Assert(p.mu.requesting == 0 || b.ticket < p.mu.requesting, "pipeline: batch %d overtakes writes that are requesting revisions", b.seq)
	if n > 1 {
		before := p.mu.inflight[n-2]
		invariants.Assert(before.seq < b.seq && before.ticket <= b.ticket,
			"pipeline: batch %d (ticket %d) follows batch %d (ticket %d)", b.seq, b.ticket, before.seq, before.ticket)
	}
	switch {
	case b.writes != nil:
		invariants.Assert(!p.heldLocked(), "pipeline: batch %d got revisions while the queue is held", b.seq)
		invariants.Assert(!p.mu.lazyDecision, "pipeline: batch %d overtakes a decision", b.seq)
		if b.lazy != nil {
			n--
		}
		// Since this batch left the queue, each earlier request may have added steps and writes.
		const overlapped = 2 * (ownership.MaxOverlap - 1)
		invariants.Assert(n <= max(maxPacedDepth, p.env.Limits.Depth)+overlapped, "pipeline: %d batches are in flight", n)
	case b.steps != nil && b.steps[len(b.steps)-1].Prepare != nil:
		invariants.Assert(len(p.mu.held) == p.mu.passable+1, "pipeline: batch %d is staged while the queue is held", b.seq)
		invariants.Assert(!p.mu.lazyDecision, "pipeline: batch %d overtakes a decision", b.seq)
	case b.steps == nil:
		invariants.Assert(len(p.mu.held) == 1, "pipeline: an Absorb is sent while a transaction is undecided")
	}
}

// checkAdmittedLocked asserts that the counts of admitted writes are not negative. That would mean
// that Discharge was called twice for a request, which would defeat the admission limits.
func (p *Pipeline) checkAdmittedLocked() {
	invariants.Assert(p.mu.stopped || p.mu.admitted >= 0 && p.mu.admittedBytes >= 0,
		"pipeline: %d requests with %d bytes are admitted", p.mu.admitted, p.mu.admittedBytes)
}
