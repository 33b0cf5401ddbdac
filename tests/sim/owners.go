package sim

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// split is a shard split in progress.
type split struct {
	parent, child *simShard
	ready         time.Duration
	// rest holds the keys at which to split the parent next.
	rest [][]byte
	done func(error)
}

// voters appends the IDs of the members whose replicas vote and are not leaving.
func voters(d *kvdpb.Descriptor, into []uint64) []uint64 {
	for _, r := range d.Replicas {
		if r.LastingVoter() {
			into = append(into, r.Member)
		}
	}
	return into
}

// settleOwners calls settleOwner for every shard.
func (w *World) settleOwners() {
	for _, s := range w.shards {
		w.settleOwner(s)
	}
}

// settleOwner updates a shard's owner after a change in the cluster. A shard without quorum has no
// owner. If the owner is down, an election starts. Otherwise [World.choose] selects the owner,
// which takes over immediately.
func (w *World) settleOwner(s *simShard) {
	d := w.descriptor(s)
	if d == nil || d.Phase != kvdpb.Descriptor_LIVE {
		return
	}
	var room [8]uint64
	all := voters(d, room[:0])
	able := slices.DeleteFunc(slices.Clone(all), func(m uint64) bool { return !w.alive(m) })
	if len(able) <= len(all)/2 {
		s.owner, s.electedAt = 0, 0
		return
	}
	if s.electedAt != 0 {
		return
	}
	if !w.alive(s.owner) {
		if s.owner != 0 {
			w.counts.Elections++
		}
		s.owner, s.electedAt = 0, w.now+electionTime
		w.electing = append(w.electing, s)
		return
	}
	s.owner = w.choose(d, able, s.owner)
}

// choose picks a shard's owner from the given list of running voters. It takes the first of these
// candidates that is in the list:
//   - the shard's preferred owner
//   - the sequencer's member, if the setting owners-follow-sequencer is on
//   - the current owner, which is the last argument
//
// If no candidate is in the list, it picks a random voter.
func (w *World) choose(d *kvdpb.Descriptor, able []uint64, now uint64) uint64 {
	switch {
	case slices.Contains(able, d.PreferredOwner):
		return d.PreferredOwner
	case clusterstate.OwnersFollow(w.view.Settings) && slices.Contains(able, w.sequencer):
		return w.sequencer
	case slices.Contains(able, now):
		return now
	}
	return able[w.rng.IntN(len(able))]
}

// advanceElections completes the elections that are due.
func (w *World) advanceElections() {
	w.electing = slices.DeleteFunc(w.electing, func(s *simShard) bool {
		if s.electedAt == 0 {
			return true
		}
		if s.electedAt > w.now {
			return false
		}
		s.electedAt = 0
		d := w.descriptor(s)
		all := voters(d, nil)
		if able := slices.DeleteFunc(slices.Clone(all), func(m uint64) bool { return !w.alive(m) }); len(able) > len(all)/2 {
			s.owner = w.choose(d, able, 0)
		}
		return true
	})
}

func (w *World) measureShard(s *simShard) {
	l := w.load
	s.bytes = l.Bytes * (w.data.upTo(s.high) - w.data.upTo(s.low))
	s.writes = l.Writes * (1 - l.Share) * (w.heat.upTo(s.high) - w.heat.upTo(s.low))
	if l.Share > 0 {
		s.writes += l.Writes * l.Share * (l.hot(s.high) - l.hot(s.low))
	}
}

// writesUpTo returns the fraction of all writes that go to keys below the given position in the key
// space.
func (w *World) writesUpTo(position uint64) float64 {
	if w.load.Share == 0 {
		return w.heat.upTo(position)
	}
	return (1-w.load.Share)*w.heat.upTo(position) + w.load.Share*w.load.hot(position)
}

// observe builds the balancer's input, as the sequencer's member does from the load reports.
func (w *World) observe() balance.Observation {
	w.measure()
	v := w.currentView()
	o := balance.Observation{Sequencer: w.sequencer, Settings: clusterstate.BalanceSettings(v.Settings)}
	for _, m := range v.Members {
		o.Members = append(o.Members, w.observeMember(m.Id))
	}
	live := v.Map.Live()
	o.Shards = make([]balance.Shard, 0, len(live))
	room := make([]uint64, 0, 4*len(live))
	for _, d := range live {
		s := w.shard(d.Shard)
		from := len(room)
		room = voters(d, room)
		b := balance.Shard{ID: d.Shard, Owner: s.owner, Voters: room[from:len(room):len(room)], Busy: clusterstate.Doing(v.Map, d) != "",
			Preferred: d.PreferredOwner, Automatic: d.PreferredAutomatically, Bytes: int64(s.bytes), Crowding: v.Crowding(d),
			Writes: max(s.writes*(1+w.cfg.Noise*w.rng.NormFloat64()), 0)}
		if w.cfg.Machines.WriteDisk > 0 {
			b.WriteBytes = b.Writes * valueBytes
		}
		if b.Bytes > o.Settings.SplitBytes {
			if at, ok := divide(s.low, s.high, 0.5, w.data.upTo); ok {
				b.Middle = encodedKey(at)
			}
		}
		if b.Writes > o.Settings.SplitWrites {
			if at, ok := divide(s.low, s.high, 0.5, w.writesUpTo); ok {
				b.Balanced = encodedKey(at)
			}
		}
		if w.scheduler.NeedsBoundaries() && s.writes > w.load.Writes*w.served/float64(len(w.members))/2 {
			b.Boundaries = w.boundaries(s)
		}
		o.Shards = append(o.Shards, b)
	}
	return o
}

// beginSplit proposes a shard split. Creating the child shard's initial data (its seed) on each
// member takes seedTime. The keys are used one after another, highest first. done is called
// after the last split, or the first rejection.
func (w *World) beginSplit(s *simShard, keys [][]byte, done func(error)) {
	key, rest := keys[len(keys)-1], keys[:len(keys)-1]
	res := w.apply(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_BeginSplit{
		BeginSplit: &kvdpb.BeginSplit{Parent: s.id, Generation: w.descriptor(s).Generation, Key: key}}})
	if err := rejection(res); err != nil {
		done(err)
		return
	}
	at := position(key)
	child := &simShard{id: res.Descriptor_.Shard, low: at, high: s.high}
	w.shards = append(w.shards, child)
	w.splits = append(w.splits, &split{parent: s, child: child, ready: w.now + seedTime, rest: rest, done: done})
	w.counts.Splits++
	s.split++
}

// advanceSplits lets each running member confirm that it has created the child shard's initial data
// (its seed). A child shard goes live once a majority of its replicas has confirmed, and the split
// is complete once all have.
func (w *World) advanceSplits() {
	w.splits = slices.DeleteFunc(w.splits, func(sp *split) bool {
		if w.now < sp.ready {
			return false
		}
		d := w.descriptor(sp.child)
		seeded := len(d.Seeded)
		for _, r := range d.Replicas {
			if w.alive(r.Member) && !r.Joining && !slices.Contains(d.Seeded, r.Member) {
				w.apply(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ConfirmSeed{
					ConfirmSeed: &kvdpb.ConfirmSeed{Child: sp.child.id, Member: r.Member}}})
				seeded++
			}
		}
		now := w.descriptor(sp.child)
		if now.Phase == kvdpb.Descriptor_LIVE && sp.child.owner == 0 {
			sp.parent.high = sp.child.low
			w.measureShard(sp.parent)
			w.measureShard(sp.child)
			sp.child.owner = sp.parent.owner
			w.settleOwner(sp.child)
		}
		done := now.Phase == kvdpb.Descriptor_LIVE && seeded >= len(now.Replicas)
		if done && len(sp.rest) > 0 {
			w.At(w.now, func(w *World) { w.beginSplit(sp.parent, sp.rest, sp.done) })
		} else if done {
			sp.done(nil)
		}
		return done
	})
}
