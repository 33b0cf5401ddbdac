package balance

import (
	"cmp"
	"fmt"
	"slices"
)

// relieveShards handles the shards whose writes wait although their members are short of nothing.
// A shard applies its writes on one core, so its pieces are faster even on the same members. Some
// stages are shared by all shards of an owner, so an owner with several such shards gives one away.
func (b *Balancer) relieveShards(o Observation, short map[uint64]bool) (decisions []Decision) {
	var p *relief
	for _, member := range o.Members {
		history := b.members[member.ID].shards
		if len(history) == 0 || !measured(member) || member.Yields {
			continue
		}
		if p == nil {
			p = b.newRelief(o, processCPU)
		}
		m := p.byID[member.ID]
		waiting := slices.DeleteFunc(slices.Clone(m.shards), func(s *Shard) bool {
			// Writes also wait for an overloaded replica, which is relieved by the other rules.
			return s.Owner != m.ID || !history[s.ID].holds() || slices.ContainsFunc(s.Voters, func(v uint64) bool { return short[v] })
		})
		if len(waiting) == 0 {
			continue
		}
		b.sample = 2
		waiting = slices.DeleteFunc(waiting, func(s *Shard) bool { return !shardWaits(*s) || !history[s.ID].lasted(o.Now) })
		if len(waiting) == 0 || p.unsettled[m.ID] {
			continue
		}
		slices.SortStableFunc(waiting, func(x, y *Shard) int { return cmp.Compare(y.Wait, x.Wait) })
		if obstacle := p.helpShards(m, waiting); obstacle != "" {
			b.bottlenecks = append(b.bottlenecks, Bottleneck{m.ID,
				fmt.Sprintf("owns shard %d, whose writes wait %.0f%% of the time: %s", waiting[0].ID, 100*waiting[0].Wait, obstacle)})
		}
	}
	if p == nil {
		return nil
	}
	return p.decisions
}

// helpShards relieves one of a member's waiting shards. Otherwise it returns the obstacle for the
// first one, or "" if that is only temporary.
func (p *relief) helpShards(m *memberLoad, waiting []*Shard) (obstacle string) {
	for _, s := range waiting {
		if p.available(s) && (len(waiting) > 1 && p.transferWaiting(m, s) || p.splitObstacle(s) == "" && p.splitWaiting(s)) {
			return ""
		}
	}
	return p.splitObstacle(waiting[0])
}

// transferWaiting gives a shard to a voter that has spare CPU, and whose own shards hardly wait.
func (p *relief) transferWaiting(m *memberLoad, s *Shard) bool {
	if !p.o.Settings.BalanceOwners {
		return false
	}
	p.sortMembers()
	for _, to := range p.members {
		next := step{kind: HandOver, shard: s, from: m, to: to, work: p.ownerWork(s)}
		busy := slices.ContainsFunc(to.shards, func(s *Shard) bool { return s.Owner == to.ID && s.Wait >= calmBelow*maxWait })
		_, after := predict(m, to, next.work)
		if slices.Contains(s.Voters, to.ID) && p.mayReceive(next) && !busy && after < relievedAt*p.o.Settings.SpreadCPU {
			p.unsettled[to.ID] = true
			p.takeBecause(next, fmt.Sprintf("its writes wait %.0f%% of the time, as do those of other shards of its owner", 100*s.Wait))
			return true
		}
	}
	return false
}

// splitWaiting halves a shard's requests. It also returns true if the rate limit delays that.
func (p *relief) splitWaiting(s *Shard) bool {
	keys := splitKeys(s.Boundaries, 2)
	if len(keys) > 0 {
		p.splitAt(s, keys, fmt.Sprintf("it has %.0f writes per second, which wait for the shard %.0f%% of the time", s.Writes, 100*s.Wait))
	}
	return len(keys) > 0
}

// splitObstacle explains why a waiting shard is not split, or returns "".
func (p *relief) splitObstacle(s *Shard) string {
	set := p.o.Settings
	switch {
	case p.b.isTransactional(*s):
		return fmt.Sprintf(usedByTransactions, s.ID)
	case s.Obstacle != "":
		return fmt.Sprintf(indivisible, s.ID, s.Obstacle)
	case pinned(*s):
		return fmt.Sprintf(hasPreferredOwner, s.ID)
	case !set.SplitOverloaded:
		return fmt.Sprintf(splitsAreOff, s.ID)
	case set.MaxShards > 0 && len(p.o.Shards)+len(p.b.splits) >= set.MaxShards: // recent splits may not show yet
		return tooManyShards
	case len(s.Boundaries) > 0 && splitKeys(s.Boundaries, 2) == nil:
		return fmt.Sprintf(indivisible, s.ID, "no key divides its requests evenly")
	case !p.splitsHelp(s):
		return "earlier splits have not removed the waiting"
	}
	return ""
}
