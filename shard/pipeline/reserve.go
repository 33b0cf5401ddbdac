package pipeline

import (
	"github.com/kvd-io/kvd/internal/invariants"
)

// A parallel commit gets its revisions outside the pipeline, possibly on another member. It first
// reserves the pipeline, which then requests no revisions until the commit's decision is queued.

// reservation is a pending call of [Pipeline.Reserve].
type reservation struct {
	hold *Hold
	done func(error)
}

// Reserve calls done once all earlier requests for revisions have their responses, and h blocks
// further ones. Reservations and queued writes take turns, so that neither can starve the other.
//
// The caller has been admitted, and no other reservation or undecided transaction may exist. Unless
// done gets an error, the caller must call Stage or Unreserve. done must not block.
func (p *Pipeline) Reserve(h *Hold, done func(error)) {
	p.mu.Lock()
	if p.mu.stopped || p.mu.absorb != nil {
		p.mu.Unlock()
		done(p.env.NotOwner())
		return
	}
	invariants.Assert(p.mu.reservation == nil && !p.mu.reserved, "pipeline: it is reserved twice")
	p.mu.reservation = &reservation{h, done}
	p.mu.Unlock()
	p.advance()
}

func (p *Pipeline) reservationDueLocked() bool {
	return p.mu.reservation != nil && p.mu.requesting == 0 && !p.heldLocked() && !(p.mu.reservedLast && len(p.mu.queue) > 0)
}

func (p *Pipeline) grantReservation() {
	p.mu.Lock()
	r := p.mu.reservation
	if !p.reservationDueLocked() {
		p.mu.Unlock()
		return
	}
	p.mu.reservation, p.mu.reserved, p.mu.reservedLast = nil, true, true
	p.holdLocked(r.hold)
	next := p.nextLocked()
	p.mu.Unlock()
	r.done(nil)
	p.hand(next)
}

// Unreserve ends a reservation under which nothing was staged. It also reverses Admit.
func (p *Pipeline) Unreserve(h *Hold) {
	p.mu.Lock()
	p.mu.reserved = false
	if p.mu.lazyDecision {
		// The previous decision was waiting for the staged part.
		p.mu.eager = max(p.mu.eager, 1)
	}
	p.mu.Unlock()
	p.Unhold(h, 0)
	p.advance()
}

// Stage proposes the Prepare of a parallel commit under its reservation, which from then on is the
// Prepare's Hold. The same log entry carries the queued steps, such as the previous decision.
func (p *Pipeline) Stage(prepare Step) {
	p.env.GroupCommitter.extendDelay(prepare.Prepare.Staged.FirstRevision)
	p.turn.Lock()
	p.mu.Lock()
	stopped := p.mu.stopped || p.mu.handed
	if !stopped {
		invariants.Assert(p.mu.reserved, "pipeline: a part is staged without a reservation")
		p.mu.reserved = false
		p.mu.ticket++
		p.launchStepsLocked(append(p.takeStepsLocked(len(p.mu.steps)), prepare), p.mu.ticket)
	}
	p.mu.Unlock()
	p.turn.Unlock()
	if stopped {
		prepare.Done(p.env.NotOwner())
		return
	}
	p.send()
}
