package balance

import "time"

// A cross-shard transaction is several times cheaper if one member owns all its shards. The
// balancer therefore keeps the shards that such transactions use on the sequencer's member.

const (
	// A shard is transactional for transactionalFor after its cross-shard transactions have reached
	// both minCrossShardRate per second and minCrossShardShare of its writes.
	minCrossShardRate  = 1
	minCrossShardShare = 0.02
	transactionalFor   = 10 * time.Minute
)

// noteTransactions updates the set of transactional shards.
func (b *Balancer) noteTransactions(o Observation) {
	seen := map[uint64]time.Duration{}
	for _, s := range o.Shards {
		if s.CrossShard >= max(minCrossShardRate, minCrossShardShare*s.Writes) {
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

// returnTransactional returns transactional shards that the balancer has moved away to the
// sequencer's member.
func (b *Balancer) returnTransactional(o Observation, most int) (decisions []Decision) {
	for _, s := range o.Shards {
		if len(decisions) < most && b.isTransactional(s) && b.returnable(o, s) {
			decisions = append(decisions, Decision{Kind: Forget, Shard: s.ID, Why: "cross-shard transactions use it"})
		}
	}
	return decisions
}
