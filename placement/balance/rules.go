package balance

// Observe begins a pass. The caller then applies each rule at most once, to the same observation.
// Decide does both.
func (b *Balancer) Observe(o Observation) {
	b.remember(o)
	b.decided = map[uint64]Kind{}
}

// Split is the rule that splits the shards that are too large or have too many writes.
func (b *Balancer) Split(o Observation) []Decision { return b.accept(o, b.split(o)) }

// Merge is the rule that merges idle neighbors, and undoes splits that have no use.
func (b *Balancer) Merge(o Observation) []Decision { return b.accept(o, b.merge(o)) }

// Gather is the rule that returns shards to the sequencer's member.
func (b *Balancer) Gather(o Observation) []Decision { return b.accept(o, b.gather(o)) }

// Relieve is the rule that takes load off overloaded members.
func (b *Balancer) Relieve(o Observation) []Decision { return b.accept(o, b.relieve(o)) }

// EvenOwners is the rule that evens out the load of the owners that do not follow the sequencer.
func (b *Balancer) EvenOwners(o Observation) []Decision { return b.accept(o, b.owners(o)) }

// accept returns the decisions whose shards have no earlier decision in this pass.
func (b *Balancer) accept(o Observation, proposed []Decision) (decisions []Decision) {
	for _, d := range proposed {
		if b.decided[d.Shard] == "" && b.decided[d.Right] == "" {
			if b.decided[d.Shard] = d.Kind; d.Right != 0 {
				b.decided[d.Right] = d.Kind
			}
			b.cooldown[d.Shard] = o.Now
			decisions = append(decisions, d)
		}
	}
	return decisions
}
