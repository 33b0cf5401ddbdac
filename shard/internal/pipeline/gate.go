package pipeline

import (
	"time"
)

// gateAfter is how long undecided cross-shard transactions may block a shard's queued writes before
// [Pipeline.Gate] delays new transactions. It is about the duration of one transaction.
const gateAfter = 10 * time.Millisecond

// Gate keeps cross-shard transactions from starving the shard's queued writes. A prepared
// transaction blocks those writes, and if transactions overlap, some transaction may always be
// prepared. So once the writes have been blocked for gateAfter, Gate delays each new transaction
// before it takes latches in this shard. Only the anchor commit needs this.
//
// Gate returns false if the transaction need not wait. Otherwise it calls pass on another
// goroutine, once writes have left the queue or the ownership ends.
//
// This cannot deadlock. The queued writes wait only for transactions that already hold latches
// here, and Gate does not delay those. Such a transaction waits only in shards with higher keys,
// for latches, queued writes or Gate. So the shard with the highest keys always makes progress, and
// by induction so do the other shards.
func (p *Pipeline) Gate(pass func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if (p.mu.absorb != nil || p.mu.gateTimer != nil) && !p.mu.stopped {
		// A merge or a parallel commit waits for the prepared transactions, so delay new ones.
		p.mu.gated = append(p.mu.gated, pass)
		return true
	}
	if p.mu.stopped || !p.heldLocked() || len(p.mu.queue) == 0 {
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

// gateClosedFor is longer than the interval at which a coordinator probes a busy shard.
const gateClosedFor = 250 * time.Millisecond

// CloseGate keeps anchor commits from starving a parallel commit, which needs all its shards to be
// free of them at once. It delays new ones until a part is staged, or for gateClosedFor.
func (p *Pipeline) CloseGate() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.gateTimer != nil {
		p.mu.gateTimer.Reset(gateClosedFor)
		return
	}
	p.mu.gateTimer = time.AfterFunc(gateClosedFor, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.reopenGateLocked()
	})
}

// reopenGateLocked reverses CloseGate.
func (p *Pipeline) reopenGateLocked() {
	if p.mu.gateTimer != nil {
		p.mu.gateTimer.Stop()
		p.mu.gateTimer = nil
	}
	if p.mu.absorb == nil || p.mu.stopped {
		p.openGateLocked()
	}
}

// openGateLocked releases all transactions that wait in [Pipeline.Gate]. It is called when the
// waiting writes have left the queue, or never will.
func (p *Pipeline) openGateLocked() {
	p.mu.heldSince = time.Time{}
	for _, pass := range p.mu.gated {
		p.env.Go(pass)
	}
	p.mu.gated = nil
}
