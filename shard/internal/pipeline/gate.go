package pipeline

import (
	"time"
)

// gateAfter is how long cross-shard transactions may hold the queue before new ones must wait. It
// is about the duration of one transaction.
const gateAfter = 10 * time.Millisecond

// Gate delays a transaction that is about to latch its part if the queue has been held for long.
// Otherwise overlapping transactions would starve the queue, because one would always be prepared.
// Gate returns false if there is no need to wait. Otherwise it calls pass on another goroutine once
// the queue has moved or the tenure ends.
//
// This cannot deadlock. Transactions that latched here before the gate closed are let through. The
// queue waits only for those, and they wait only for latches, queues and gates of shards further
// right. The last shard has none, so it makes progress, and by induction so do the others.
func (p *Pipeline) Gate(pass func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.absorb != nil && !p.mu.stopped {
		// The queue moves once the prepared parts are decided.
		p.mu.gated = append(p.mu.gated, pass)
		return true
	}
	if p.mu.stopped || !p.heldLocked() || len(p.mu.queue) == 0 && p.crossWrites.Load() == 0 {
		return false
	}
	now := p.env.Now()
	if p.mu.heldSince.IsZero() {
		p.mu.heldSince = now
	}
	if now.Sub(p.mu.heldSince) < gateAfter {
		return false
	}
	p.mu.gated = append(p.mu.gated, pass)
	return true
}

// openGateLocked releases all gated transactions, because the queue has moved or never will.
func (p *Pipeline) openGateLocked() {
	p.mu.heldSince = time.Time{}
	for _, pass := range p.mu.gated {
		p.env.Go(pass)
	}
	p.mu.gated = nil
}
