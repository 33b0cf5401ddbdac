package balance

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
)

// owners decides which shard ownerships to transfer.
//
// If Settings.OwnersFollow is set, the sequencer's member owns the shards while it has enough CPU.
// After that member has been short of CPU for a while, enough ownerships move to members with much
// more spare CPU. They move back once the sequencer's member has been idle for a long time. Shards
// without a replica on that member are spread over the other members.
//
// Otherwise, ownerships are spread to equalize the members' loads.
func (b *Balancer) owners(o Observation) []Decision {
	left := o.Settings.HandOverPMin - len(b.transfers)
	if !o.Settings.BalanceOwners || left <= 0 {
		return nil
	}
	var decisions []Decision
	if o.Settings.OwnersFollow {
		for _, decide := range []func(Observation, int) []Decision{b.returnTransactional, b.relieve, b.gather} {
			if decisions = decide(o, left); len(decisions) > 0 {
				break
			}
		}
	}
	decisions = append(decisions, b.spread(o, min(left-len(decisions), max(o.Settings.HandOverPMin/runsPerMinute, 1)))...)
	for range decisions {
		b.transfers = append(b.transfers, o.Now)
	}
	return decisions
}

// weight is the load that a shard puts on its owner.
func weight(s Shard) float64 { return s.Writes + readWeight*s.Reads + idleWeight }

// sequencerCanOwn reports whether the sequencer's member can own the shard.
func sequencerCanOwn(o Observation, s Shard) bool { return slices.Contains(s.Voters, o.Sequencer) }

// relieve moves shard ownerships off the sequencer's member after that member has been short of CPU
// for a while. It moves the busiest shards first, and skips shards for which no other member has
// capacity. It stops when the member's expected CPU use is below Settings.SpreadCPU.
func (b *Balancer) relieve(o Observation, most int) []Decision {
	if !hasLasted(b.overloadedSince, o.Now, overloadedFor) {
		return nil
	}
	// cpu is each member's expected CPU use after the decisions so far.
	cpu := map[uint64]float64{}
	for _, m := range o.Members {
		if m.Alive && m.CPU >= 0 {
			cpu[m.ID] = m.CPU
		}
	}
	total := 0.0
	var own []Shard
	for _, s := range o.Shards {
		if s.Owner != o.Sequencer {
			continue
		}
		total += weight(s)
		if b.movable(s) {
			own = append(own, s)
		}
	}
	slices.SortStableFunc(own, func(x, y Shard) int { return cmp.Compare(weight(y), weight(x)) })
	perWeight := cpu[o.Sequencer] / total
	var decisions []Decision
	for _, s := range own {
		giver := cpu[o.Sequencer]
		if len(decisions) == most || giver < o.Settings.SpreadCPU {
			break
		}
		// Pick the voter with the lowest CPU use as the new owner. Its CPU use must now be at least
		// 25 percentage points (margin) lower than that of the sequencer's member. The transfer
		// also must not reverse the imbalance, by leaving the new owner 25 or more points higher.
		share := perWeight * weight(s)
		to := uint64(0)
		for _, m := range s.Voters {
			c, known := cpu[m]
			if known && m != o.Sequencer && c <= giver-margin && c+share < giver-share+margin && (to == 0 || c < cpu[to]) {
				to = m
			}
		}
		if to == 0 {
			continue
		}
		decisions = append(decisions, Decision{Kind: HandOver, Shard: s.ID, Member: to,
			Why: fmt.Sprintf("the sequencer's member uses %.0f percent of its CPUs, the new owner %.0f", 100*giver, 100*cpu[to])})
		cpu[o.Sequencer] -= share
		cpu[to] += share
	}
	if len(decisions) > 0 {
		// Restart the clock that measures how long the sequencer's member has been overloaded. The
		// current CPU measurement says nothing about the load after these transfers.
		b.overloadedSince = nil
	}
	return decisions
}

// gather moves shard ownerships back to the sequencer's member after that member's CPU use has been
// low for a long time. It stops once the added shards would raise the CPU use to the idle
// threshold.
func (b *Balancer) gather(o Observation, most int) []Decision {
	if !hasLasted(b.underusedSince, o.Now, underusedFor) {
		return nil
	}
	total := 0.0
	for _, s := range o.Shards {
		if s.Owner == o.Sequencer {
			total += weight(s)
		}
	}
	cpu := cpuOf(o, o.Sequencer)
	var decisions []Decision
	for _, s := range o.Shards {
		if len(decisions) == most || (len(decisions) > 0 && (total == 0 || cpu >= o.Settings.SpreadCPU*underusedBelow)) {
			break
		}
		if b.returnable(o, s) {
			decisions = append(decisions, Decision{Kind: Forget, Shard: s.ID, Why: "the sequencer's member has been idle " +
				"for a long time"})
			// Estimate how much CPU use the shard adds to the sequencer's member. Assume that the
			// shards it already owns cause all of its current CPU use. This overestimates the cost,
			// so the balancer moves too few shards rather than too many.
			cpu += cpuOf(o, o.Sequencer) / max(total, 1) * weight(s)
		}
	}
	if len(decisions) > 0 {
		b.underusedSince = nil
	}
	return decisions
}

// returnable reports whether a shard's ownership can move back to the sequencer's member: the
// balancer has moved it away, the sequencer's member has a voting replica, and the shard is
// eligible for an operation.
func (b *Balancer) returnable(o Observation, s Shard) bool {
	return s.Automatic && s.Preferred != 0 && sequencerCanOwn(o, s) && b.eligible(s)
}

// movable reports whether the balancer may transfer a shard's ownership: the shard is eligible for
// an operation, no operator has set its preferred owner, and it is not in frequent use by
// cross-shard transactions.
func (b *Balancer) movable(s Shard) bool {
	return b.eligible(s) && (s.Preferred == 0 || s.Automatic) && !b.isTransactional(s)
}

// spreading holds the member loads and the movable shards during one call of [Balancer.spread].
type spreading struct {
	shards []Shard
	load   map[uint64]float64
	mean   float64
	// own lists the movable shards that each member owns, as indexes into shards.
	own map[uint64][]int
}

// survey computes each member's load, and lists the shards whose ownership may be moved to even out
// the loads.
//
// If Settings.OwnersFollow is set, shards are preferably owned by the member that runs the
// sequencer. survey then leaves out that member and does not list the shards that it could own.
// [Balancer.relieve] and [Balancer.gather] place those shards instead, by CPU utilization.
func (b *Balancer) survey(o Observation) spreading {
	p := spreading{shards: o.Shards, load: map[uint64]float64{}, own: map[uint64][]int{}}
	for _, m := range o.Members {
		if m.Alive && !(o.Settings.OwnersFollow && m.ID == o.Sequencer) {
			p.load[m.ID] = 0
		}
	}
	for i, s := range o.Shards {
		if _, known := p.load[s.Owner]; !known {
			continue
		}
		p.load[s.Owner] += weight(s)
		p.mean += weight(s) / float64(len(p.load))
		if b.movable(s) && !(o.Settings.OwnersFollow && sequencerCanOwn(o, s)) {
			p.own[s.Owner] = append(p.own[s.Owner], i)
		}
	}
	return p
}

// deviation returns the largest difference between a member's load and the mean, as a fraction of
// the mean.
func (p spreading) deviation() float64 {
	d := 0.0
	if p.mean > 0 {
		for _, l := range p.load {
			d = max(d, math.Abs(l-p.mean)/p.mean)
		}
	}
	return d
}

// donors lists the members whose load is above the mean, highest first.
func (p spreading) donors() []uint64 {
	var ids []uint64
	for _, m := range slices.Sorted(maps.Keys(p.load)) {
		if p.load[m] > p.mean && len(p.own[m]) > 0 {
			ids = append(ids, m)
		}
	}
	slices.SortStableFunc(ids, func(x, y uint64) int { return cmp.Compare(p.load[y], p.load[x]) })
	return ids
}

// spread moves shard ownerships from the most loaded members to less loaded members, if that
// narrows the difference. It starts when the loads have been unbalanced for a while, and continues
// until they are nearly equal or no transfer helps.
func (b *Balancer) spread(o Observation, most int) []Decision {
	if most <= 0 {
		return nil
	}
	p := b.survey(o)
	uneven := p.deviation()
	trackSince(&b.uneven, o.Now, uneven > unevenFrom)
	if !b.spreads && !hasLasted(b.uneven, o.Now, unevenFor) || uneven <= evenFrom {
		b.spreads = false
		return nil
	}
	var decisions []Decision
	for len(decisions) < most && p.deviation() > evenFrom {
		d, ok := p.best()
		if !ok {
			break
		}
		decisions = append(decisions, d)
	}
	b.spreads = len(decisions) > 0
	if !b.spreads {
		b.uneven = nil
	}
	return decisions
}

// best returns the next ownership transfer. It tries the overloaded members in descending order of
// load, and stops at the first for which a transfer helps. For that member, it picks the transfer
// that reduces the imbalance the most. It updates the loads as if the transfer had finished.
func (p spreading) best() (Decision, bool) {
	for _, from := range p.donors() {
		var best Decision
		at, gain := -1, 0.0
		for i, position := range p.own[from] {
			s := p.shards[position]
			w := weight(s)
			for _, m := range s.Voters {
				to, alive := p.load[m]
				// Skip transfers that gain too little. Either the current owner's load must be well
				// above the mean, or the new owner's load must be well below it. The required
				// distance is evenFrom, a fraction of the mean.
				if !alive || m == from || to+w >= p.load[from]*maxReceiverLoad ||
					(p.load[from] <= p.mean*(1+evenFrom) && to >= p.mean*(1-evenFrom)) {
					continue
				}
				if g := min(w, p.load[from]-to-w); g > gain {
					at, gain = i, g
					best = Decision{Kind: HandOver, Shard: s.ID, Member: m,
						Why: fmt.Sprintf("its owner has a load of %.0f, the new owner %.0f", p.load[from], to)}
				}
			}
		}
		if at < 0 {
			continue
		}
		w := weight(p.shards[p.own[from][at]])
		p.load[from] -= w
		p.load[best.Member] += w
		p.own[from] = slices.Delete(p.own[from], at, at+1)
		return best, true
	}
	return Decision{}, false
}
