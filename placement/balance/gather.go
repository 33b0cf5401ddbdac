package balance

import "slices"

// gatherBelow limits the expected utilization of a member that receives shards without need, as a
// fraction of its overload thresholds.
const gatherBelow = 0.75

// gather returns shards to the sequencer's member: those that cross-shard transactions use at once,
// and the others when that member is calm and has room for them.
func (b *Balancer) gather(o Observation) (decisions []Decision) {
	if !o.Settings.OwnersFollow || !o.Settings.BalanceOwners {
		return nil
	}
	var room *sequencerRoom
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
			if room == nil {
				room = &sequencerRoom{o, [...]*costs{newCosts(o, processCPU), newCosts(o, disk)}}
			}
			if why = "the leader has had spare capacity for a long time"; !room.take(s) {
				continue
			}
		}
		if d, ok := b.bringBack(o, s); ok {
			if d.Why = why; placed != nil {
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
		if from != s.Owner && o.Moves != nil && o.Moves.CanMove(s.ID, from, o.Sequencer) {
			return b.moveBack(o, s, from)
		}
	}
	return b.moveBack(o, s, s.Owner)
}

func (b *Balancer) moveBack(o Observation, s *Shard, from uint64) (Decision, bool) {
	if o.Moves == nil || !o.Moves.Reserve(s.ID, from, o.Sequencer) {
		return Decision{}, false
	}
	b.place(o, s, from, o.Sequencer).taken = false
	return Decision{Kind: Move, Shard: s.ID, From: from, Member: o.Sequencer}, true
}

// sequencerRoom tracks the spare capacity of the sequencer's member during one pass.
type sequencerRoom struct {
	o     Observation
	costs [2]*costs
}

// take reserves the capacity to own a shard, and reports whether there is enough. It uses the
// highest plausible cost, so that a shard that returns does not have to leave again.
func (r *sequencerRoom) take(s *Shard) bool {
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
