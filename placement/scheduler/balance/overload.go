package balance

import (
	"cmp"
	"fmt"
	"slices"
)

const (
	// Spreading has a price: smaller batches, and a round trip to the sequencer for each request.
	// It starts, and shards are split, only if a member's utilization is worthSpreading times the
	// mean. Shards that are already spread move until it is within evenEnough of the mean.
	worthSpreading = 1.4
	evenEnough     = 1.1
	// At a utilization of saturated, the demand is unknown and may be far higher.
	saturated = 0.95
	// relievedAt is the goal for a member that is not saturated, as a fraction of the threshold.
	relievedAt = 0.9
	// margin is how far the receiver of work must stay below the giver's present utilization.
	margin = 0.05
	// A shard is not worth an operation if it causes less than negligibleShare of the work of the
	// member's average shard.
	negligibleShare = 0.25
	// moveCandidates limits how many of a member's busiest shards are considered for a copy.
	moveCandidates = 16
)

// relief is one pass over the members that are short of one resource.
type relief struct {
	*costs
	b         *Balancer
	o         Observation
	changing  map[uint64]bool
	decisions []Decision
}

// step is a transfer or a replica move that takes work off a member.
type step struct {
	kind     Kind
	shard    *Shard
	from, to *memberLoad
	work     float64
}

// Relieve spreads the load of the members that have been overloaded for a while, and records the
// bottlenecks that it cannot remove.
func (b *Balancer) Relieve(o Observation) (decisions []Decision) {
	var overloaded [resourceCount][]uint64
	isShort := map[uint64]bool{}
	for _, m := range o.Members {
		if r, short := shortage(m, o.Settings); short {
			overloaded[r], isShort[m.ID] = append(overloaded[r], m.ID), true
		}
	}
	earlier := b.bottlenecks
	b.bottlenecks, b.sample = nil, max(b.sample-1, 0)
	for r, members := range overloaded {
		if len(members) > 0 {
			p := b.newRelief(o, resource(r))
			p.run(members, earlier)
			decisions = append(decisions, p.decisions...)
		}
	}
	return append(decisions, b.relieveShards(o, isShort)...)
}

func (b *Balancer) newRelief(o Observation, r resource) *relief {
	return &relief{costs: newCosts(o, r), b: b, o: o, changing: b.changingMembers(o)}
}

func (p *relief) run(overloaded []uint64, earlier []Bottleneck) {
	slices.SortStableFunc(overloaded, func(x, y uint64) int { return cmp.Compare(p.byID[y].utilization, p.byID[x].utilization) })
	for _, id := range overloaded {
		m := p.byID[id]
		if !m.loadedByShards() {
			continue
		}
		if m.Yields {
			if i := slices.IndexFunc(earlier, func(b Bottleneck) bool { return b.Member == id }); i >= 0 {
				p.b.bottlenecks = append(p.b.bottlenecks, earlier[i])
			}
			continue
		}
		p.b.sample = 2
		if p.changing[id] || !p.lasts(m) {
			continue
		}
		p.sortShards(m)
		if !p.help(m) {
			p.b.bottlenecks = append(p.b.bottlenecks, p.bottleneck(m))
		}
	}
}

// lasts reports whether a member's overload has lasted long enough to act. Relieving one member
// lets clients send more, so an overload right after a change continues the earlier one.
func (p *relief) lasts(m *memberLoad) bool {
	h := p.b.members[m.ID]
	if p.resource == grantedCPU { // on a busy machine, the member has long been short of machineCPU
		return h.starved.lasted(p.o.Now) || p.recentlyChanged(m)
	}
	return h.overloaded.lasted(p.o.Now) || p.recentlyChanged(m)
}

func (p *relief) recentlyChanged(m *memberLoad) bool {
	return slices.ContainsFunc(m.shards, func(s *Shard) bool {
		placed := p.b.placed[s.ID]
		return placed.isSpread() && p.o.Now-placed.changed < overloadedFor
	})
}

// help relieves a member. It returns false if there is nothing to do and nothing to wait for.
func (p *relief) help(m *memberLoad) bool {
	uneven := p.uneven(m)
	spread := slices.ContainsFunc(m.shards, func(s *Shard) bool { return p.b.placed[s.ID].isSpread() || s.Automatic })
	if p.crowdedByClients(m) || !uneven && !spread {
		return false
	}
	goal := p.goal(m)
	if pieces := p.pieces(m, goal); uneven && pieces > 1 && p.split(m, pieces) {
		return true
	}
	if p.unload(m, goal, func(*Shard) bool { return true }) {
		p.unloadPeers(m, goal)
		return true
	}
	if len(p.changing) > 0 || len(p.decisions) > 0 { // the changes in progress may make room
		return true
	}
	// Copies and splits cause work of their own, which must not lead to further splits.
	return uneven && (p.prepareOwner(m) || p.recentlyChanged(m) || p.split(m, 2))
}

// uneven reports whether a member is so much worse off than the others that spreading pays.
func (p *relief) uneven(m *memberLoad) bool {
	faster := func(to *memberLoad) bool { return to != m && p.b.hasFasterCPU(to.Member, m.Member, p.o.Settings) }
	return m.utilization >= worthSpreading*p.mean.utilization && (p.resource != grantedCPU || slices.ContainsFunc(p.members, faster))
}

// crowdedByClients reports whether a member is short of CPU while most clients connect to it. It
// would only have to forward their requests to the new owners.
func (p *relief) crowdedByClients(m *memberLoad) bool {
	return p.resource != disk && len(p.members) > 1 && !m.DirectClients && m.Requests > 2*(p.requests-m.Requests)
}

// goal returns the utilization to aim for. A saturated member gets room for twice its load.
func (p *relief) goal(m *memberLoad) float64 {
	goal := relievedAt * p.threshold(p.o.Settings)
	if m.utilization >= saturated {
		goal = min(goal, m.utilization/2)
	}
	return max(goal, evenEnough*p.mean.utilization)
}

// unload takes the chosen shards' work off a member until it reaches the goal. It reports whether
// any step helps, even if a rate limit delays that step.
func (p *relief) unload(m *memberLoad, goal float64, chosen func(*Shard) bool) (helps bool) {
	least := negligibleShare * m.work / float64(len(m.shards))
	// Transfers come first, because they copy no data.
	for _, find := range []func(*memberLoad, int) (step, bool){p.findTransfer, p.findMove} {
		for i, s := range m.shards {
			if m.utilization <= goal {
				return helps
			}
			if !chosen(s) || !p.available(s) {
				continue
			}
			if next, ok := find(m, i); ok && next.work > least {
				helps = true
				if !p.take(next) {
					return true
				}
			}
		}
	}
	return helps
}

// unloadPeers relieves the other replicas of a member's spread shards, because they will be the
// next bottleneck.
func (p *relief) unloadPeers(m *memberLoad, goal float64) {
	p.sortMembers()
	for _, peer := range slices.Backward(slices.Clone(p.members)) {
		if peer != m && peer.utilization > goal && !p.changing[peer.ID] && !peer.Yields && peer.loadedByShards() {
			p.sortShards(peer)
			p.unload(peer, goal, func(s *Shard) bool { return p.b.placed[s.ID].isSpread() && slices.Contains(s.Voters, m.ID) })
		}
	}
}

// available reports whether a shard may be split or moved for load now.
func (p *relief) available(s *Shard) bool {
	placed := p.b.placed[s.ID]
	if !placed.isSpread() {
		return p.b.movable(*s)
	}
	return !s.Busy && s.Owner != 0 && !placed.settling(p.o.Now) && !pinned(*s) && !p.b.isTransactional(*s) && p.b.decided[s.ID] == ""
}

// mayReceive reports whether a step's receiver is ready for more work, whatever its load.
func (p *relief) mayReceive(s step) bool {
	return s.to != nil && s.to != s.from && !p.changing[s.to.ID] && !s.to.Impaired &&
		!p.b.placed[s.shard.ID].recentlyLeft(s.to.ID, s.kind, p.o.Now)
}

// accepts reports whether a step leaves the receiver clearly better off than the giver is now.
func (p *relief) accepts(s step) bool {
	if !p.mayReceive(s) || p.resource == grantedCPU && !p.b.hasFasterCPU(s.to.Member, s.from.Member, p.o.Settings) {
		return false
	}
	for r := range resourceCount {
		if u := r.utilization(s.to.Member); r != p.resource && u >= r.threshold(p.o.Settings) && u > r.utilization(s.from.Member)+margin {
			return false
		}
	}
	work := s.work * (1 + weightError)
	if s.kind == Move { // a needless copy costs more than a needless transfer
		work *= 1 + weightError
	}
	_, receiver := predict(s.from, s.to, work)
	return receiver <= s.from.utilization-margin
}

// findTransfer finds a new owner for a member's i-th shard.
func (p *relief) findTransfer(m *memberLoad, i int) (step, bool) {
	s := m.shards[i]
	return p.bestOwner(step{kind: HandOver, shard: s, from: m, work: p.ownerWork(s)})
}

// bestOwner completes a transfer with the voter whose utilization would be lowest.
func (p *relief) bestOwner(s step) (best step, ok bool) {
	if s.shard.Owner != s.from.ID || s.work == 0 || !p.o.Settings.BalanceOwners {
		return step{}, false
	}
	lowest := 0.0
	for _, id := range s.shard.Voters {
		s.to = p.byID[id]
		if p.accepts(s) {
			if _, after := predict(s.from, s.to, s.work); !ok || after < lowest {
				best, lowest, ok = s, after, true
			}
		}
	}
	return best, ok
}

// findMove finds a new place for the replica of a member's i-th shard. An owner that is short of
// CPU keeps its replica, because any voter might inherit the ownership.
func (p *relief) findMove(m *memberLoad, i int) (step, bool) {
	s := m.shards[i]
	if i >= moveCandidates || s.Owner == m.ID && p.resource != disk {
		return step{}, false
	}
	return p.bestPlace(step{kind: Move, shard: s, from: m, work: p.replicaWork(s)}, m.ID)
}

// bestPlace completes a move with the least utilized member that can take a replica from giver.
func (p *relief) bestPlace(s step, giver uint64) (step, bool) {
	if s.work == 0 {
		return step{}, false
	}
	p.sortMembers()
	for _, s.to = range p.members {
		ownerFollows := s.to.ID == p.o.Sequencer && p.o.Settings.OwnersFollow && s.shard.Preferred == 0 && p.resource != disk
		if !ownerFollows && !slices.Contains(s.shard.Voters, s.to.ID) && p.accepts(s) && p.o.Moves.CanMove(s.shard.ID, giver, s.to.ID) {
			return s, true
		}
	}
	return step{}, false
}

// prepareOwner handles a busy shard that none of its voters can take over. It moves a follower to a
// member that can, and a later pass transfers the ownership.
func (p *relief) prepareOwner(m *memberLoad) bool {
	s := m.shards[0]
	if s.Owner != m.ID || p.resource == disk || !p.o.Settings.BalanceOwners || !p.available(s) {
		return false
	}
	p.sortMembers()
	for _, follower := range slices.Backward(p.members) {
		if follower == m || !slices.Contains(s.Voters, follower.ID) {
			continue
		}
		if next, ok := p.bestPlace(step{kind: Move, shard: s, from: m, work: p.workOn(s, m.ID)}, follower.ID); ok {
			why := fmt.Sprintf("its owner %s, and the receiver can take over", p.describe(m.utilization))
			next.from, next.work = follower, p.replicaWork(s)
			p.takeBecause(next, why)
			return true
		}
	}
	return false
}

// take decides on a step, and returns false if a rate limit forbids it.
func (p *relief) take(s step) bool {
	return p.takeBecause(s, fmt.Sprintf("%s is %.0f%% on the old member and %.0f%% on the new one",
		p.measure(), 100*p.utilization(s.from.Member), 100*p.utilization(s.to.Member)))
}

func (p *relief) takeBecause(s step, why string) bool {
	if s.kind == HandOver && !p.b.reserveTransfer(p.o) || s.kind == Move && !p.o.Moves.Reserve(s.shard.ID, s.from.ID, s.to.ID) {
		return false
	}
	p.decisions = append(p.decisions, Decision{Kind: s.kind, Shard: s.shard.ID, From: s.from.ID, Member: s.to.ID, Why: why})
	placed := p.b.place(p.o, s.shard, s.from.ID, s.to.ID)
	placed.noteDeparture(p.o, departure{s.from.ID, s.kind})
	if h := p.b.members[s.from.ID]; p.resource == grantedCPU && h.starved.holds() {
		h.exemptUntil = p.o.Now + noReturnFor
		p.b.members[s.from.ID] = h
	}
	shift(s.from, s.to, s.work)
	return true
}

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
	splitsAreOff       = "shard %d is not split, because split-by-load is off"
)

// Bottlenecks returns what the last pass could not relieve.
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
