package balance

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
)

// EvenOwners evens out the load of the owners that do not follow the sequencer. It needs no
// overload.
func (b *Balancer) EvenOwners(o Observation) []Decision {
	if !o.Settings.BalanceOwners {
		return nil
	}
	decisions := b.spread(o, min(o.Settings.HandOverPMin-len(b.transfers), max(o.Settings.HandOverPMin/runsPerMinute, 1)))
	for range decisions {
		b.transfers = append(b.transfers, o.Now)
	}
	return decisions
}

// reserveTransfer counts a transfer toward the rate limit, and returns false if that is reached.
func (b *Balancer) reserveTransfer(o Observation) bool {
	if len(b.transfers) >= o.Settings.HandOverPMin {
		return false
	}
	b.transfers = append(b.transfers, o.Now)
	return true
}

// weight is the load that a shard puts on its owner.
func weight(s Shard) float64 { return s.Writes + readWeight*s.Reads + idleWeight }

// noteWeights updates the moving averages of the shards' weights.
func (b *Balancer) noteWeights(o Observation) {
	weights := make(map[uint64]float64, len(o.Shards))
	for _, s := range o.Shards {
		old, known := b.weights[s.ID]
		switch missing := s.Unmeasured || s.Owner == 0; {
		case known && missing:
			weights[s.ID] = old
		case known:
			weights[s.ID] = old + (weight(s)-old)/runsPerMinute
		case !missing:
			weights[s.ID] = weight(s)
		}
	}
	b.weights = weights
}

// sequencerCanOwn reports whether the sequencer's member can own the shard.
func sequencerCanOwn(o Observation, s Shard) bool { return slices.Contains(s.Voters, o.Sequencer) }

// pinned reports whether an operator has chosen the shard's owner.
func pinned(s Shard) bool { return s.Preferred != 0 && !s.Automatic }

// movable reports whether the balancer may transfer a shard's ownership: the shard is eligible for
// an operation, no operator has set its preferred owner, and it is not in frequent use by
// cross-shard transactions.
func (b *Balancer) movable(s Shard) bool {
	return b.eligible(s) && !pinned(s) && !b.isTransactional(s)
}

// spreading holds the member loads and the movable shards during one call of [Balancer.spread].
type spreading struct {
	shards []Shard
	// weights holds the shards' average weights, by ID.
	weights map[uint64]float64
	load    map[uint64]float64
	mean    float64
	// own lists the movable shards that each member owns, as indexes into shards.
	own map[uint64][]int
	// busy holds the members that must not receive shards: those that are impaired, or too
	// close to overload.
	busy map[uint64]bool
}

// survey computes each member's load, and lists the shards whose ownership may be moved to even out
// the loads.
//
// If Settings.OwnersFollow is set, shards are preferably owned by the member that runs the
// sequencer. survey then leaves out that member and does not list the shards that it could own.
// [Balancer.relieve] and [Balancer.gather] place those shards instead, by CPU utilization.
func (b *Balancer) survey(o Observation) spreading {
	p := spreading{shards: o.Shards, weights: b.weights, load: map[uint64]float64{}, own: map[uint64][]int{}, busy: map[uint64]bool{}}
	for _, m := range o.Members {
		if m.Alive && !(o.Settings.OwnersFollow && m.ID == o.Sequencer) {
			p.load[m.ID], p.busy[m.ID] = 0, m.Impaired || m.CPU >= gatherBelow*o.Settings.SpreadCPU || o.Now < b.members[m.ID].exemptUntil
		}
	}
	for i, s := range o.Shards {
		if _, known := p.load[s.Owner]; !known {
			continue
		}
		p.load[s.Owner] += p.weights[s.ID]
		p.mean += p.weights[s.ID] / float64(len(p.load))
		if b.movable(s) && !b.placed[s.ID].isSpread() && !(o.Settings.OwnersFollow && sequencerCanOwn(o, s)) {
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
			w := p.weights[s.ID]
			for _, m := range s.Voters {
				to, alive := p.load[m]
				// Skip transfers that gain too little. Either the current owner's load must be well
				// above the mean, or the new owner's load must be well below it. The required
				// distance is evenFrom, a fraction of the mean.
				if !alive || p.busy[m] || m == from || to+w*(1+weightError) >= p.load[from]*maxReceiverLoad ||
					(p.load[from] <= p.mean*(1+evenFrom) && to >= p.mean*(1-evenFrom)) {
					continue
				}
				if g := min(w, p.load[from]-to-w); g > gain {
					at, gain = i, g
					best = Decision{Kind: HandOver, Shard: s.ID, Member: m,
						Why: fmt.Sprintf("its owner has a load equal to %.0f writes per second, the new owner %.0f", p.load[from], to)}
				}
			}
		}
		if at < 0 {
			continue
		}
		w := p.weights[best.Shard]
		p.load[from] -= w
		p.load[best.Member] += w
		p.own[from] = slices.Delete(p.own[from], at, at+1)
		return best, true
	}
	return Decision{}, false
}

// gatherBelow limits the expected utilization of a member that receives shards without need, as a
// fraction of its overload thresholds.
const gatherBelow = 0.75

// Gather returns shards to the sequencer's member: those that cross-shard transactions use at once,
// and the others when that member is calm and has room for them.
func (b *Balancer) Gather(o Observation) (decisions []Decision) {
	if !o.Settings.OwnersFollow || !o.Settings.BalanceOwners {
		return nil
	}
	var spare *sequencerCapacity
	for i := range o.Shards {
		s := &o.Shards[i]
		if !b.returnable(o, s) {
			continue
		}
		placed := b.placed[s.ID]
		why := "cross-shard transactions use it"
		if !b.isTransactional(*s) {
			if !b.calm(o.Sequencer, o.Now) || !b.eligible(*s) || placed != nil && placed.stayAway.active(o.Now) {
				continue
			}
			if spare == nil {
				spare = &sequencerCapacity{o, [...]*costs{newCosts(o, processCPU), newCosts(o, disk)}}
			}
			why = "the leader has had spare capacity for a long time"
			if !spare.take(s) {
				continue
			}
		}
		if d, ok := b.bringBack(o, s); ok {
			d.Why = why
			if placed != nil {
				placed.returned = o.Now
			}
			decisions = append(decisions, d)
		}
	}
	return decisions
}

// returnable reports whether the balancer has taken a shard's ownership or its replica away from
// the sequencer's member, and may undo that now.
func (b *Balancer) returnable(o Observation, s *Shard) bool {
	placed := b.placed[s.ID]
	if s.Busy || s.Owner == 0 || s.Unmeasured || pinned(*s) || b.decided[s.ID] != "" || placed.settling(o.Now) {
		return false
	}
	if sequencerCanOwn(o, *s) {
		return s.Preferred != 0
	}
	return placed != nil && placed.taken
}

// bringBack returns the next step that makes the sequencer's member the owner of a shard.
func (b *Balancer) bringBack(o Observation, s *Shard) (Decision, bool) {
	if sequencerCanOwn(o, *s) {
		return Decision{Kind: Forget, Shard: s.ID}, b.reserveTransfer(o)
	}
	for _, from := range s.Voters {
		// The owner's replica is the last choice, but zones may allow no other.
		if from != s.Owner && o.Moves.CanMove(s.ID, from, o.Sequencer) {
			return b.moveBack(o, s, from)
		}
	}
	return b.moveBack(o, s, s.Owner)
}

func (b *Balancer) moveBack(o Observation, s *Shard, from uint64) (Decision, bool) {
	if !o.Moves.Reserve(s.ID, from, o.Sequencer) {
		return Decision{}, false
	}
	b.place(o, s, from, o.Sequencer).taken = false
	return Decision{Kind: Move, Shard: s.ID, From: from, Member: o.Sequencer}, true
}

// sequencerCapacity tracks the spare capacity of the sequencer's member during one pass.
type sequencerCapacity struct {
	o     Observation
	costs [2]*costs
}

// take reserves the capacity to own a shard, and reports whether there is enough. It uses the
// highest plausible cost, so that a shard that returns does not have to leave again.
func (r *sequencerCapacity) take(s *Shard) bool {
	var after [len(r.costs)]float64
	for i, c := range r.costs {
		from, to := c.byID[s.Owner], c.byID[r.o.Sequencer]
		if from == nil || to == nil || slices.ContainsFunc(to.shards, func(s *Shard) bool { return s.Unmeasured }) {
			return false
		}
		work := c.ownerWork(s)
		if !sequencerCanOwn(r.o, *s) {
			work += c.replicaWork(s)
		}
		if after[i] = to.utilization + from.maxCost*work/to.capacity; after[i] > gatherBelow*c.threshold(r.o.Settings) {
			return false
		}
	}
	for i, c := range r.costs {
		c.byID[r.o.Sequencer].utilization = after[i]
	}
	return true
}
