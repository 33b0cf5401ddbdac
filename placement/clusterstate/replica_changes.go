package clusterstate

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// A replica change adds or removes one replica of a shard. The replica's flags in the descriptor
// record the current phase. The shard's owner derives each step from these flags and from raft's
// membership, so an interrupted change resumes where it stopped. The phases are:
//
//	joining           AddReplica applied. The owner adds the replica to the raft
//	                  group as non-voting, waits until it has caught up, and makes
//	                  it a voter. Until then, RemoveReplica cancels the addition.
//	(no flag)         PromoteReplica applied. The replica is a voter. The same entry
//	                  marks the replica that it replaces as leaving.
//	leaving           RemoveReplica applied, the point of no return. The owner
//	                  removes the replica from the raft group. If the replica is
//	                  the owner, it first transfers its ownership.
//	(not listed)      DropReplica applied. The replica's member deletes the data.
//
// A rebuild (see rebuildReplica) goes through leaving and then joining on the same member.
//
// A replica on a learner has the flag learner. It goes through the joining phase without becoming a
// voter, and then follows the log for as long as its member is a learner, without blocking other
// operations. After the member's promotion, AddReplica puts it into the joining phase again.
//
// A shard has at most one replica change at a time, and none during a split or merge.

// Changing returns the replica whose change is in progress; nil if none is.
func Changing(d *kvdpb.Descriptor) *kvdpb.Replica { return d.Changing() }

// splitting reports whether a shard has a split in progress. A split is in progress until every
// replica of the new child shard has its initial copy of the data. Until then, the parent shard
// must keep its replicas, because only they can create those copies.
func (s *State) splitting(shard uint64) bool {
	for _, d := range s.Shards {
		if d.Parent == shard && (d.Phase == kvdpb.Descriptor_SEEDING || !s.seeded(d)) {
			return true
		}
	}
	return false
}

// seeded reports whether every replica of a shard that was created by a split holds the data.
// Joining replicas are ignored.
func (s *State) seeded(d *kvdpb.Descriptor) bool {
	return d.Parent == 0 || !slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool {
		return !r.Joining && !slices.Contains(d.Seeded, r.Member)
	})
}

// nextReplica returns the ID for a shard's next replica.
func nextReplica(d *kvdpb.Descriptor) uint64 {
	next := max(d.NextReplica, 1)
	for _, list := range [][]*kvdpb.Replica{d.Initial, d.Replicas} {
		for _, r := range list {
			next = max(next, r.Replica+1)
		}
	}
	return next
}

// cloneForReplicaChange returns a copy of a descriptor with the next Config version.
func cloneForReplicaChange(d *kvdpb.Descriptor) *kvdpb.Descriptor {
	next := proto.CloneOf(d)
	next.Config++
	return next
}

// live returns the descriptor of a shard. It returns a rejection instead if the shard does not
// exist, or is the child of a split and does not serve keys yet.
func (s *State) live(shard uint64) (*kvdpb.Descriptor, *kvdpb.PlacementResult) {
	d := s.Shards[shard]
	switch {
	case d == nil:
		return nil, Reject(kvdpb.PlacementResult_NOT_FOUND, "shard %d does not exist", shard)
	case d.Phase != kvdpb.Descriptor_LIVE:
		return nil, Reject(kvdpb.PlacementResult_BUSY, "shard %d is not live yet", shard)
	}
	return d, nil
}

// refuseChange rejects a replica change if the shard has another operation in progress. If the
// parameter "except" is not nil, a change in progress on that replica does not count.
func (s *State) refuseChange(d *kvdpb.Descriptor, except *kvdpb.Replica) *kvdpb.PlacementResult {
	if r := d.Changing(); r != nil && r != except {
		return busyChanging(d, r)
	}
	if s.splitting(d.Shard) {
		return Reject(kvdpb.PlacementResult_BUSY, "shard %d is being split", d.Shard)
	}
	return busyMerging(d)
}

func busyChanging(d *kvdpb.Descriptor, r *kvdpb.Replica) *kvdpb.PlacementResult {
	return Reject(kvdpb.PlacementResult_BUSY, "replica %d of shard %d is being added or removed", r.Replica, d.Shard)
}

func staleReplicas(d *kvdpb.Descriptor, seen uint64) *kvdpb.PlacementResult {
	return Reject(kvdpb.PlacementResult_STALE, "the replicas of shard %d have changed since (%d, not %d)", d.Shard, d.Config, seen)
}

// AddReplica adds a joining, non-voting replica to a shard's descriptor. It reuses the replica
// that the member has received as a learner, if there is one.
func (s *State) AddReplica(c *kvdpb.AddReplica) *kvdpb.PlacementResult {
	d, refused := s.live(c.GetShard())
	if refused != nil {
		return refused
	}
	m := s.Members[c.Member]
	switch {
	case m == nil:
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "member %016x does not exist", c.Member)
	case m.Learner && (s.Level < version.Level7 || c.Replaces != 0):
		return Reject(kvdpb.PlacementResult_INVALID, "member %016x is a learner", c.Member)
	case d.Config != c.Config:
		return staleReplicas(d, c.Config)
	}
	if refused := s.refuseChange(d, nil); refused != nil {
		return refused
	}
	if r := d.ReplicaOn(c.Member); r != nil && (m.Learner || !r.Learner) {
		return Reject(kvdpb.PlacementResult_INVALID, "member %016x already has a replica of shard %d", c.Member, d.Shard)
	}
	if old := d.ReplicaByID(c.Replaces); c.Replaces != 0 && (old == nil || old.Learner) {
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "shard %d has no replica %d", d.Shard, c.Replaces)
	}
	next := cloneForReplicaChange(d)
	r := next.ReplicaOn(c.Member)
	if r == nil {
		r = &kvdpb.Replica{Member: c.Member, Replica: nextReplica(d), NonVoting: true}
		next.Replicas, next.NextReplica = append(next.Replicas, r), r.Replica+1
	}
	r.Joining, r.Learner, r.Replaces = true, m.Learner, c.Replaces
	s.setShard(next)
	s.Changed()
	return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(next)}
}

// PromoteReplica records that a joining replica has become a voter, or that a learner's replica has
// caught up. The replica that it replaces, if any, is marked as leaving.
func (s *State) PromoteReplica(c *kvdpb.PromoteReplica) *kvdpb.PlacementResult {
	d, refused := s.live(c.GetShard())
	if refused != nil {
		return refused
	}
	r := d.ReplicaByID(c.Replica)
	switch {
	case r == nil:
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "shard %d has no replica %d", d.Shard, c.Replica)
	case !r.Joining || r.Learner != c.Learner: // a repeated command
		return applied()
	}
	next := cloneForReplicaChange(d)
	r = next.ReplicaByID(c.Replica)
	if old := next.ReplicaByID(r.Replaces); old != nil {
		old.Leaving = true
	}
	r.Joining, r.NonVoting, r.Replaces, r.Rebuild = false, r.Learner, 0, false
	// The replica is new, so alarms about the member's former replica no longer apply.
	s.clearCorrupt(d.Shard, r.Member)
	if next.Parent != 0 && !slices.Contains(next.Seeded, r.Member) {
		next.Seeded = append(next.Seeded, r.Member)
		slices.SortFunc(next.Seeded, cmp.Compare)
	}
	s.setShard(next)
	s.Changed()
	return applied()
}

// RemoveReplica marks a replica as leaving. For a joining replica, this cancels the addition.
func (s *State) RemoveReplica(c *kvdpb.RemoveReplica) *kvdpb.PlacementResult {
	d, refused := s.live(c.GetShard())
	if refused != nil {
		return refused
	}
	r := d.ReplicaByID(c.Replica)
	switch {
	case r == nil:
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "shard %d has no replica %d", d.Shard, c.Replica)
	case r.Leaving:
		return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(d)}
	case d.Config != c.Config:
		return staleReplicas(d, c.Config)
	}
	if refused := s.refuseChange(d, r); refused != nil {
		return refused
	}
	if !r.Joining && !slices.ContainsFunc(d.Replicas, func(o *kvdpb.Replica) bool { return o != r && !o.NonVoting }) {
		return Reject(kvdpb.PlacementResult_INVALID, "replica %d is the only one of shard %d", r.Replica, d.Shard)
	}
	next := cloneForReplicaChange(d)
	r = next.ReplicaByID(c.Replica)
	// The Rebuild flag means that a replica is recreated after its removal. If r is still joining,
	// it is already the recreated replica. Clear the flag in that case, so that removing r ends the
	// rebuild instead of restarting it.
	r.Rebuild = r.Rebuild && !r.Joining
	r.Joining, r.Leaving, r.Replaces = false, true, 0
	s.setShard(next)
	s.Changed()
	return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(next)}
}

// DropReplica deletes a replica from the shard's descriptor, after the replica has left the raft
// group. If the replica is being rebuilt, DropReplica also adds its replacement.
func (s *State) DropReplica(c *kvdpb.DropReplica) *kvdpb.PlacementResult {
	d, refused := s.live(c.GetShard())
	if refused != nil {
		return refused
	}
	r := d.ReplicaByID(c.Replica)
	switch {
	case r == nil:
		return applied()
	case !r.Leaving:
		return Reject(kvdpb.PlacementResult_INVALID, "replica %d of shard %d does not leave", r.Replica, d.Shard)
	}
	next := cloneForReplicaChange(d)
	again := s.rejoin(d, r)
	next.NextReplica = nextReplica(d)
	if again != nil {
		next.NextReplica++
	}
	next.Replicas = slices.DeleteFunc(next.Replicas, func(o *kvdpb.Replica) bool { return o.Replica == r.Replica })
	next.Seeded = slices.DeleteFunc(next.Seeded, func(m uint64) bool { return m == r.Member })
	if again != nil {
		next.Replicas = append(next.Replicas, again)
	} else {
		s.clearCorrupt(d.Shard, r.Member)
		if next.PreferredOwner == r.Member {
			next.PreferredOwner, next.PreferredAutomatically = 0, false
		}
	}
	s.setShard(next)
	s.Changed()
	return applied()
}

// PreferOwner sets or clears a shard's preferred owner.
func (s *State) PreferOwner(c *kvdpb.PreferOwner) *kvdpb.PlacementResult {
	d, refused := s.live(c.GetShard())
	if refused != nil {
		return refused
	}
	if c.Member != 0 && d.VoterOn(c.Member) == nil {
		return Reject(kvdpb.PlacementResult_INVALID, "member %016x has no voting replica of shard %d", c.Member, d.Shard)
	}
	if c.Automatic && d.PreferredOwner != 0 && !d.PreferredAutomatically {
		return Reject(kvdpb.PlacementResult_BUSY, "shard %d has a preferred owner that a user requested", d.Shard)
	}
	automatic := c.Automatic && c.Member != 0
	if d.PreferredOwner != c.Member || d.PreferredAutomatically != automatic {
		next := proto.CloneOf(d)
		next.PreferredOwner, next.PreferredAutomatically = c.Member, automatic
		s.setShard(next)
		s.Changed()
	}
	return applied()
}

// GiveUps returns commands that cancel the addition of replicas to members that were removed or
// have been unreachable for too long. Such a replica can never finish joining, and it blocks its
// shard: a shard can be neither repaired nor split during a replica change.
func GiveUps(v *View, lost func(member uint64) bool) []*kvdpb.PlacementCommand {
	var commands []*kvdpb.PlacementCommand
	for _, d := range v.Map.Live() {
		if r := d.Changing(); r != nil && r.Joining && (v.Member(r.Member) == nil || lost(r.Member)) {
			commands = append(commands, Removal(d, r))
		}
	}
	return commands
}

// Removal returns the command that starts removing a replica from its shard.
func Removal(d *kvdpb.Descriptor, r *kvdpb.Replica) *kvdpb.PlacementCommand {
	return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RemoveReplica{
		RemoveReplica: &kvdpb.RemoveReplica{Shard: d.Shard, Config: d.Config, Replica: r.Replica}}}
}

func unseeded(d *kvdpb.Descriptor) bool {
	return slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool {
		return !r.Joining && !slices.Contains(d.Seeded, r.Member)
	})
}
