package balance

import "time"

// A cross-shard transaction takes one round trip instead of three if one member owns all its
// shards. The balancer therefore keeps the shards that such transactions use on the sequencer's
// member.

const (
	// A shard counts as "transactional" when its rate of cross-shard transactions reaches both
	// minCrossShardRate per second and minCrossShardShare of its load. It keeps that status
	// for the duration transactionalFor.
	minCrossShardRate  = 1
	minCrossShardShare = 0.02
	transactionalFor   = 10 * time.Minute
	// sustainedFor is how long transactions must last before they undo a spreading of load.
	sustainedFor = 15 * time.Second
)

// noteTransactions records which shards have recently had many cross-shard transactions.
func (b *Balancer) noteTransactions(o Observation) {
	seen, since := map[uint64]time.Duration{}, map[uint64]time.Duration{}
	for _, s := range o.Shards {
		placed := b.placed[s.ID]
		if at, ok := b.transactional[s.ID]; ok && (o.Now-at < transactionalFor || placed != nil && placed.stayTogether.active(o.Now)) {
			seen[s.ID] = at
		}
		if s.CrossShard < max(minCrossShardRate, minCrossShardShare*(s.Writes+readWeight*s.Reads)) {
			continue
		}
		began, ok := b.transactionsSince[s.ID]
		if !ok {
			began = o.Now
		}
		since[s.ID] = began
		if placed.isSpread() && !b.isTransactional(s) {
			if o.Now-began < sustainedFor {
				continue
			}
			placed.stayTogether.extend(o.Now)
		}
		seen[s.ID] = o.Now
	}
	b.transactional, b.transactionsSince = seen, since
}

func (b *Balancer) isTransactional(s Shard) bool {
	_, ok := b.transactional[s.ID]
	return ok
}
