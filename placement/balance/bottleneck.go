package balance

import "fmt"

// Bottleneck describes an overloaded member that the balancer cannot relieve.
type Bottleneck struct {
	Member uint64
	// What continues a sentence that begins with the member's name. It contains no key names.
	What string
}

// These obstacles apply to overloaded members and to overloaded shards.
const (
	usedByTransactions = "cross-shard transactions have recently used shard %d, and separate owners would slow them down"
	indivisible        = "splitting shard %d would not help, because %s"
	hasPreferredOwner  = "shard %d has a preferred owner"
	tooManyShards      = "the tenant has reached its limit --shards"
	splitsAreOff       = "shard %d is not split, because split-by-load is off or the cluster is below level 9"
)

// Bottlenecks returns what the last call of Decide could not relieve.
func (b *Balancer) Bottlenecks() []Bottleneck { return b.bottlenecks }

// NeedsBoundaries reports whether the next observations should include Shard.Boundaries.
func (b *Balancer) NeedsBoundaries() bool { return b.sample > 0 }

func (p *relief) bottleneck(m *memberLoad) Bottleneck {
	return Bottleneck{m.ID, p.describe(p.utilization(m.Member)) + ": " + p.obstacle(m)}
}

// obstacle explains why a member's load stays where it is.
func (p *relief) obstacle(m *memberLoad) string {
	s, set := m.shards[0], p.o.Settings
	dominant := p.dominant(m)
	switch {
	case p.crowdedByClients(m):
		return "most requests arrive at this member; give clients the endpoints of all members"
	case p.b.isTransactional(*s):
		return fmt.Sprintf(usedByTransactions, s.ID)
	case dominant && s.Obstacle != "":
		return fmt.Sprintf(indivisible, s.ID, s.Obstacle)
	case len(p.members) == 1 || !p.uneven(m):
		return "no other member has much spare capacity"
	case pinned(*s):
		return fmt.Sprintf(hasPreferredOwner, s.ID)
	case !set.BalanceOwners && p.resource != disk:
		return "balance-owners is off"
	case dominant && set.MaxShards > 0 && len(p.o.Shards) >= set.MaxShards:
		return tooManyShards
	case dominant && !set.SplitOverloaded:
		return fmt.Sprintf(splitsAreOff, s.ID)
	}
	return fmt.Sprintf("the scheduler has found no allowed move of shard %d that helps; check balance-replicas, zones and disk space", s.ID)
}
