package balance

import (
	"slices"
	"time"
)

const (
	// settleFor is the time from a change until a full measurement has begun and ended after it.
	settleFor = 9 * time.Second
	// noReturnFor is how long overload does not bring a role back to a member that gave it up.
	noReturnFor = 10 * time.Minute
	// maxBackoff limits how far that time grows if the same step is needed again and again.
	maxBackoff = 12 * time.Hour
	// A return to the sequencer's member has failed if the shard leaves again within returnFailsIn.
	returnFailsIn = 5 * time.Minute
)

// backoff forbids a step for a time that quadruples with each repetition. Estimates can be wrong,
// so this is what finally ends a cycle. The zero value forbids nothing.
type backoff struct{ until, delay time.Duration }

func (b *backoff) extend(now time.Duration) {
	if now-b.until > maxBackoff/2 {
		b.delay = 0
	}
	b.delay = min(max(4*b.delay, noReturnFor), maxBackoff)
	b.until = now + b.delay
}

func (b backoff) active(now time.Duration) bool { return now < b.until }

// placedShard is the history of a shard that was split or moved because of overload.
type placedShard struct {
	// spread is true until all members of the shard are calm. spreadAt is when it last was.
	spread   bool
	spreadAt time.Duration
	// splitOff is true if overload created the boundary at the shard's start.
	splitOff bool
	// onSequencer is true if the sequencer's member had a replica before the first change.
	// taken is true from when the balancer moves that replica away until it starts the move back.
	onSequencer, taken bool
	// returned is when the shard last returned to the sequencer's member, or 0.
	returned time.Duration
	// stayAway delays the next return. stayTogether extends the time for which the shard counts as
	// transactional.
	stayAway, stayTogether backoff
	// changed is when the shard was last seen changing, and involved lists the members that this
	// affects.
	changed  time.Duration
	involved []uint64
	// left keeps the ownership or a replica from returning to a member that gave it up.
	left map[departure]backoff
	// unseenPieces is the number of shards that a split has yet to add to the right.
	unseenPieces int
	lastSplit    loadSplit
}

// loadSplit records when a shard was split for load, and its part of the cluster's work before.
type loadSplit struct {
	at    time.Duration
	share float64
}

type departure struct {
	member uint64
	kind   Kind
}

// place records a decision that changes the load of the given members.
func (b *Balancer) place(o Observation, s *Shard, involved ...uint64) *placedShard {
	p := b.placed[s.ID]
	if p == nil {
		p = &placedShard{onSequencer: sequencerCanOwn(o, *s), left: map[departure]backoff{}}
		b.placed[s.ID] = p
	}
	p.changed, p.involved = o.Now, slices.Clone(involved)
	return p
}

// noteDeparture records that a member gives up a role because of overload.
func (p *placedShard) noteDeparture(o Observation, d departure) {
	wait := p.left[d]
	wait.extend(o.Now)
	p.spread, p.left[d] = true, wait
	if d.member != o.Sequencer {
		return
	}
	p.taken = p.taken || d.kind == Move
	if p.returned > 0 && o.Now-p.returned < returnFailsIn {
		p.stayAway.extend(o.Now)
	}
	p.returned = 0
}

// notePlaced updates the history of the placed shards. It must run before b.seen is replaced.
func (b *Balancer) notePlaced(o Observation) {
	placed := map[uint64]*placedShard{}
	var parent *placedShard
	for _, s := range o.Shards {
		p := b.placed[s.ID]
		if b.seen[s.ID] {
			parent = p
		} else if parent.isSpread() {
			piece := *parent
			p = &piece
			p.splitOff, p.unseenPieces, p.left = parent.unseenPieces > 0, 0, map[departure]backoff{}
			p.changed, p.involved = o.Now, slices.Clone(s.Voters)
			parent.unseenPieces = max(parent.unseenPieces-1, 0)
		}
		if p == nil {
			continue
		}
		if s.Busy {
			p.changed = o.Now
		}
		if p.spread {
			p.spreadAt = o.Now
		}
		p.spread = p.spread && slices.ContainsFunc(s.Voters, func(m uint64) bool { return !b.calm(m, o.Now) })
		placed[s.ID] = p
	}
	b.placed = placed
}

func (p *placedShard) isSpread() bool { return p != nil && p.spread }

func (p *placedShard) settling(now time.Duration) bool { return p != nil && now-p.changed < settleFor }

// recentlyLeft reports whether a member has recently given up the ownership or a replica.
func (p *placedShard) recentlyLeft(member uint64, kind Kind, now time.Duration) bool {
	return p != nil && p.left[departure{member, kind}].active(now)
}

// changingMembers returns the members whose measured utilization may not match their shards.
func (b *Balancer) changingMembers(o Observation) map[uint64]bool {
	members := map[uint64]bool{}
	for _, s := range o.Shards {
		var involved []uint64
		if p := b.placed[s.ID]; p != nil && (s.Unmeasured || s.Owner == 0) {
			involved = slices.Concat(p.involved, s.Voters)
		} else if p.settling(o.Now) {
			involved = p.involved
		}
		for _, m := range involved {
			members[m] = true
		}
	}
	return members
}

// Held lists the replicas that must not be moved merely to even out the members' replica counts,
// because of load or transactions. It maps a shard to the member with such a replica, or to 0 for
// all its replicas. Shard 0 stands for all shards.
type Held map[uint64]uint64

// Has reports whether a shard's replica on a member is held.
func (h Held) Has(shard, member uint64) bool {
	m, ok := h[shard]
	_, all := h[0]
	return all || ok && (m == 0 || m == member)
}

// Held returns the replicas that are held after the last pass, which received o.
func (b *Balancer) Held(o Observation) Held {
	held := Held{}
	for _, s := range o.Shards {
		// Without its replica there, the shard would get another owner than the other shards.
		if b.isTransactional(s) && o.Settings.OwnersFollow && sequencerCanOwn(o, s) {
			held[s.ID] = o.Sequencer
		}
	}
	for id, p := range b.placed {
		if p.spread && b.decided[id] == Split {
			held[0] = 0 // the IDs of the pieces are not known yet
		}
		if p.spread {
			held[id] = 0
		} else if p.onSequencer && o.Settings.OwnersFollow {
			held[id] = o.Sequencer
		}
	}
	return held
}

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
