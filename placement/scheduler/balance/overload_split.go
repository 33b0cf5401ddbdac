package balance

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
)

const (
	// maxPieces limits how many shards one split for load creates.
	maxPieces = 3
	// dominantShare is the part of a member's work from which one shard counts as its cause.
	dominantShare = 2.0 / 3
	// maxPieceShare is the most of a shard's requests that one piece may keep.
	maxPieceShare = 0.75
	// A split was futile if one piece turns out to have more than futileShare of the work.
	futileShare = 0.9
	// maxSplitsPerMember limits the boundaries that exist because of overload.
	maxSplitsPerMember = 4
	// ownerExcess is how far above the mean utilization the owner of a piece may be. Fewer, larger
	// pieces are less even, but have larger batches.
	ownerExcess = 0.15
)

// pieces returns into how many pieces a member's busiest shard must be split. It returns 1 if
// moving whole shards may be enough.
func (p *relief) pieces(m *memberLoad, goal float64) int {
	s := m.shards[0]
	if alone, _ := predict(m, &p.mean, m.work-p.workOn(s, m.ID)); alone <= goal || !p.dominant(m) {
		return 1
	}
	n, unit := float64(len(p.members)), unitCost(m, &p.mean)/p.mean.capacity
	pieces := 1.0
	switch {
	case p.resource == disk:
		// Choose the count with the smallest part of the shard on the member with the most pieces.
		most := func(k float64) float64 { return math.Ceil(k*float64(len(s.Voters))/n) / k }
		for k := 2.0; k <= maxPieces; k++ {
			if most(k) < most(pieces) {
				pieces = k
			}
		}
		return int(pieces)
	case s.Owner == m.ID:
		pieces = unit * p.ownerWork(s) / (ownerExcess*goal/evenEnough + unit*p.allOwnerWork/n)
	}
	if m.utilization < saturated {
		pieces = min(pieces, 2)
	}
	return int(min(math.Ceil(pieces/(1+weightError)), maxPieces, n))
}

// dominant reports whether a member's busiest shard causes most of its work.
func (p *relief) dominant(m *memberLoad) bool {
	return p.workOn(m.shards[0], m.ID) > dominantShare*m.work
}

// split divides a member's busiest shard, if another member could take over a piece. It also
// returns true if only the rate limit delays the split.
func (p *relief) split(m *memberLoad, pieces int) bool {
	s := m.shards[0]
	// The number of busy shards stays near the number of members.
	if !p.o.Settings.SplitOverloaded || !p.available(s) || p.share(s) <= 1/float64(len(p.members)) || !p.splitsHelp(s) {
		return false
	}
	if most := p.o.Settings.MaxShards; most > 0 {
		pieces = min(pieces, 1+most-len(p.o.Shards)-len(p.b.splits)) // recent splits may not show yet
	}
	keys := splitKeys(s.Boundaries, min(pieces, p.o.Settings.SplitsPerMin+1))
	if len(keys) == 0 || !p.pieceCanLeave(m, s, float64(len(keys)+1)) {
		return false
	}
	p.splitAt(s, keys, fmt.Sprintf("it has %.0f requests per second, and %s is %.0f%% on one of its members but %.0f%% on average",
		s.Reads+s.Writes, p.measure(), 100*m.utilization, 100*p.mean.utilization))
	return true
}

// splitAt decides on a split, unless the rate limit delays it.
func (p *relief) splitAt(s *Shard, keys [][]byte, why string) {
	if len(p.b.splits)+len(keys) > p.o.Settings.SplitsPerMin {
		return
	}
	for range keys {
		p.b.splits = append(p.b.splits, p.o.Now)
	}
	placed := p.b.place(p.o, s, s.Voters...)
	placed.spread, placed.unseenPieces, placed.lastSplit = true, len(keys), loadSplit{p.o.Now, p.share(s)}
	p.decisions = append(p.decisions, Decision{Kind: Split, Shard: s.ID, Key: keys[0], MoreKeys: keys[1:], Why: why})
}

// share returns a shard's part of the cluster's work.
func (p *relief) share(s *Shard) float64 {
	return p.workOn(s, s.Owner) / max(p.allOwnerWork+p.allReplicaWork, 1)
}

// splitsHelp stops a moving hot spot, or a cause that no split removes, from causing splits without
// end.
func (p *relief) splitsHelp(s *Shard) bool {
	if placed := p.b.placed[s.ID]; placed != nil {
		if last := placed.lastSplit; last.share > 0 && p.share(s) > futileShare*last.share && p.o.Now-last.at < noReturnFor {
			return false
		}
	}
	boundaries := 0
	for _, placed := range p.b.placed {
		if placed.splitOff {
			boundaries++
		}
	}
	return boundaries < maxSplitsPerMember*len(p.members)
}

func (p *relief) pieceCanLeave(m *memberLoad, s *Shard, pieces float64) bool {
	if _, ok := p.bestOwner(step{kind: HandOver, shard: s, from: m, work: p.ownerWork(s) / pieces}); ok {
		return true
	}
	if s.Owner == m.ID && p.resource != disk && !p.o.Settings.BalanceOwners {
		return false
	}
	_, ok := p.bestPlace(step{kind: Move, shard: s, from: m, work: p.workOn(s, m.ID) / pieces}, m.ID)
	return ok
}

// splitKeys returns the boundaries that come closest to dividing the requests into equal pieces, in
// ascending order. It returns nil if one piece would keep most of them.
func splitKeys(boundaries []Boundary, pieces int) (keys [][]byte) {
	last, largest := Boundary{}, 0.0
	for i := 1; i < pieces && len(boundaries) > 0; i++ {
		want := float64(i) / float64(pieces)
		best := slices.MinFunc(boundaries, func(x, y Boundary) int { return cmp.Compare(math.Abs(x.Share-want), math.Abs(y.Share-want)) })
		if bytes.Compare(best.Key, last.Key) > 0 {
			keys, largest, last = append(keys, best.Key), max(largest, best.Share-last.Share), best
		}
	}
	if max(largest, 1-last.Share) > maxPieceShare {
		return nil
	}
	return keys
}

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
		if len(waiting) == 0 || p.changing[m.ID] {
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
			p.changing[to.ID] = true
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
