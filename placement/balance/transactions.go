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
)

// noteTransactions records which shards have recently had many cross-shard transactions.
func (b *Balancer) noteTransactions(o Observation) {
	seen := map[uint64]time.Duration{}
	for _, s := range o.Shards {
		if s.CrossShard >= max(minCrossShardRate, minCrossShardShare*(s.Writes+readWeight*s.Reads)) {
			seen[s.ID] = o.Now
		} else if at, ok := b.transactional[s.ID]; ok && o.Now-at < transactionalFor {
			seen[s.ID] = at
		}
	}
	b.transactional = seen
}

func (b *Balancer) isTransactional(s Shard) bool {
	_, ok := b.transactional[s.ID]
	return ok
}
