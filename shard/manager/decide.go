package manager

import (
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// observed is the state of this member's replica of a shard.
type observed struct {
	// running is set if the replica has been started.
	running bool
	// broken is set if the replica is corrupt and can no longer apply its log. It is waiting to be
	// replaced.
	broken bool
	// hasSeed is set if the replica's directory exists and has a complete store.
	hasSeed bool
	// hasLog is set if the replica has a Raft log.
	hasLog bool
	// started and removed are set if a marker file shows that this replica ID was started or
	// removed before (see marks.go).
	started, removed bool
	// other is set if a different replica of the same shard is still running on this member.
	other bool
	// busy is set if a step of the shard is in progress. No other field is set then.
	busy bool

	// prepared is set once the local store of the parent shard has been flushed for the split that
	// creates this shard (see prepare).
	prepared bool

	// The remaining fields are set only for a running replica.

	// pending is the ID of the child shard if the replica has an unfinished split, and otherwise
	// zero.
	pending uint64
	// serving is set if this member is the shard's serving owner. epoch is the epoch of that
	// ownership.
	serving bool
	epoch   uint64
	// proposed is the ID of the child shard in the last split that this process has proposed or is
	// about to propose. proposedIn is the ownership epoch of that proposal.
	proposed, proposedIn uint64
}

// kind is the type of a shard's next step.
type kind string

const (
	// prepare flushes the parent's store ahead of a split, so that little remains to be flushed
	// while requests wait for the child's store to be created.
	prepare kind = "prepare"
	// seed creates the initial store (the seed) of a split's child shard from the parent's data,
	// and reports it to the placement group.
	seed kind = "seed"
	// confirm reports to the placement group that the initial store of a split's child shard exists
	// on this member.
	confirm kind = "confirm"
	// start starts the replica.
	start kind = "start"
	// done finishes a split: it logs SplitDone in the parent shard, which drops the child's keys
	// there.
	done kind = "done"
	// abort removes from the placement group a child shard that was reserved for a split that can
	// no longer apply.
	abort kind = "abort"
	// retire stops a replica that placement no longer lists, and removes its data.
	retire kind = "retire"
	// lost means that the replica cannot start and must be replaced. Its raft log or its store is
	// gone, or the data from which the store would be created is not available.
	lost kind = "lost"
)

// action is one step for one shard.
type action struct {
	kind  kind
	shard uint64
	// replica is the ID of this member's replica. It is set for all kinds of action except the two
	// that end a split (done and abort).
	replica uint64
	// child is the ID of the split's child shard. It is set for the action kinds done and abort.
	child uint64
	// first is set for a replica's first start, which uses the shard's initial replica list.
	first bool
	// join is set if the replica's first start joins a running raft group, instead of using the
	// initial replica list.
	join bool
	// campaign is set if this member owns the parent of a split, so the child's replica should
	// start an election immediately.
	campaign bool
}

// situation is a snapshot of the placement state and the local replicas.
type situation struct {
	member uint64
	shards []*kvdpb.Descriptor
	local  map[uint64]observed
	// here lists the replicas that are running or stored on this member.
	here []replicaID
	// dropped holds those of here that have left their shards, although shards may still list them.
	dropped map[replicaID]bool
}

// rests reports whether no shard has a change in progress and all local replicas are running.
func (v situation) rests() bool {
	return !slices.ContainsFunc(v.shards, func(d *kvdpb.Descriptor) bool {
		o, here := v.local[d.Shard]
		return here && (!o.running || o.pending != 0) || d.Phase != kvdpb.Descriptor_LIVE || d.Merge != nil || d.Changing() != nil
	})
}

// replicaID names a replica.
type replicaID struct{ shard, replica uint64 }

// decide returns the next step of each shard that needs one.
func decide(v situation) []action {
	var actions []action
	byID := make(map[uint64]*kvdpb.Descriptor, len(v.shards))
	// orphans maps a parent shard to the child shards that were reserved for a split, but for which
	// no member has created an initial store yet.
	orphans := map[uint64][]uint64{}
	for _, d := range v.shards {
		byID[d.Shard] = d
		if d.Parent != 0 && d.Phase == kvdpb.Descriptor_SEEDING && len(d.Seeded) == 0 {
			orphans[d.Parent] = append(orphans[d.Parent], d.Shard)
		}
	}
	for _, p := range v.here {
		if byID[p.shard].ReplicaByID(p.replica) == nil || v.dropped[p] {
			actions = append(actions, action{kind: retire, shard: p.shard, replica: p.replica})
		}
	}
	for _, d := range v.shards {
		if mine := d.ReplicaOn(v.member); mine != nil {
			if a, ok := decideReplica(v, d, mine.Replica); ok {
				actions = append(actions, a)
			}
		}
		if a, ok := decideSplit(v, d, byID, orphans[d.Shard]); ok {
			actions = append(actions, a)
		}
	}
	return actions
}

// related returns the descriptors that the steps of a shard depend on: its own, its
// parent's, and its children's.
func related(all []*kvdpb.Descriptor, shard uint64) []*kvdpb.Descriptor {
	var parent uint64
	var some []*kvdpb.Descriptor
	for _, d := range all {
		switch {
		case d.Shard == shard:
			parent = d.Parent
			some = append(some, d)
		case d.Parent == shard:
			some = append(some, d)
		}
	}
	if parent == 0 {
		return some
	}
	if i := slices.IndexFunc(all, func(d *kvdpb.Descriptor) bool { return d.Shard == parent }); i >= 0 {
		some = append(some, all[i])
	}
	return some
}

// began reports whether a replica is one of the group's initial replicas.
func began(d *kvdpb.Descriptor, replica uint64) bool {
	return slices.ContainsFunc(d.Initial, func(r *kvdpb.Replica) bool { return r.Replica == replica })
}

// decideReplica returns the next step toward starting this member's replica of a shard.
func decideReplica(v situation, d *kvdpb.Descriptor, replica uint64) (action, bool) {
	o := v.local[d.Shard]
	joined := !began(d, replica)
	confirmed := d.Parent == 0 || joined || slices.Contains(d.Seeded, v.member)
	switch {
	case o.removed || o.other || o.busy || o.broken:
		return action{}, false
	case o.running:
		return action{kind: confirm, shard: d.Shard, replica: replica}, !confirmed
	case o.hasLog && o.hasSeed:
		return action{kind: start, shard: d.Shard, replica: replica}, true
	case o.started || o.hasLog:
		return action{kind: lost, shard: d.Shard, replica: replica}, true
	case d.Restored && !o.hasSeed && slices.ContainsFunc(d.Initial, func(r *kvdpb.Replica) bool { return r.Replica == replica }):
		// The shard was restored from a backup, but this member has no store with the restored
		// data. The raft log does not contain that data, so the replica cannot start.
		return action{kind: lost, shard: d.Shard, replica: replica}, true
	case joined:
		// The replica was added to a running raft group. Start it, unless it has since been marked
		// for removal.
		return action{kind: start, shard: d.Shard, replica: replica, first: true, join: true}, !d.ReplicaByID(replica).Leaving
	case d.Parent != 0 && !o.hasSeed:
		switch parent := v.local[d.Parent]; {
		case parent.broken:
			return action{kind: lost, shard: d.Shard, replica: replica}, true
		case parent.pending == d.Shard:
			return action{kind: seed, shard: d.Shard, replica: replica}, true
		case parent.running && !parent.serving && parent.pending == 0 && len(d.Seeded) == 0:
			return action{kind: prepare, shard: d.Shard, replica: replica}, !o.prepared
		}
		// Wait. This shard is the child of a split, and its initial store is created from the
		// parent's local replica. That is possible only while the parent has applied this split and
		// not yet finished it.
		return action{}, false
	case !confirmed:
		return action{kind: confirm, shard: d.Shard, replica: replica}, true
	case d.Phase != kvdpb.Descriptor_LIVE:
		return action{}, false
	}
	return action{
		kind: start, shard: d.Shard, replica: replica, first: true,
		campaign: d.Parent != 0 && v.local[d.Parent].serving,
	}, true
}

// decideSplit advances a split of a shard that this member owns, or cleans up an aborted one.
func decideSplit(v situation, parent *kvdpb.Descriptor, byID map[uint64]*kvdpb.Descriptor, orphans []uint64) (action, bool) {
	o := v.local[parent.Shard]
	if !o.running || !o.serving {
		return action{}, false
	}
	if o.pending != 0 {
		child := byID[o.pending]
		if child == nil || child.Phase != kvdpb.Descriptor_LIVE {
			return action{}, false
		}
		for _, r := range child.Replicas {
			if !r.Learner && !slices.Contains(child.Seeded, r.Member) {
				return action{}, false
			}
		}
		return action{kind: done, shard: parent.Shard, child: o.pending}, true
	}
	for _, child := range orphans {
		mine := o.proposed == child && o.proposedIn == o.epoch
		if !mine {
			return action{kind: abort, shard: parent.Shard, child: child}, true
		}
	}
	return action{}, false
}
