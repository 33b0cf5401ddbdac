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
// before it takes latches in this shard. A [CrossWrite] needs several shards to be free at the same
// time, so once it is overdue, Gate delays new transactions in all of them until it has left or
// one of them stalls.
//
// Gate returns false if the transaction need not wait. Otherwise it calls pass on another
// goroutine, once writes have left the queue or the ownership ends.
//
// This cannot deadlock. The queued writes wait only for transactions that already hold latches
// here, and Gate does not delay those. Such a transaction waits only in shards with higher keys,
// for latches, queued writes or Gate. So the shard with the highest keys always makes progress, and
// by induction so do the other shards. A CrossWrite may also wait in a shard with lower keys, but
// only for prepared transactions, which have already passed the gates of all their shards.
func (p *Pipeline) Gate(pass func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if (p.mu.absorb != nil || p.overdueWrites.Load() > 0) && !p.mu.stopped {
		// A merge or a cross-shard write waits for the prepared transactions, so delay new ones.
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

// openGateLocked releases all transactions that wait in [Pipeline.Gate]. It is called when the
// waiting writes have left the queue, or never will.
func (p *Pipeline) openGateLocked() {
	p.mu.heldSince = time.Time{}
	for _, pass := range p.mu.gated {
		p.env.Go(pass)
	}
	p.mu.gated = nil
}
