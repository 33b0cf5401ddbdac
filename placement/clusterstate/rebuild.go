package clusterstate

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A rebuild recreates a member's replica from the others because it is corrupt or has diverged. It
// has phases of its own, followed by those of any replica change (see [Changing]), so it resumes
// wherever it stopped:
//
//	rebuild           RebuildReplica applied. The replica still votes, but hands the shard
//	                  over if it is the owner. The owner waits until a majority of the
//	                  other replicas is intact, connected and caught up. Until then,
//	                  RebuildReplica with Cancel stops the rebuild.
//	rebuild, leaving  RemoveReplica applied, the point of no return. The replica leaves
//	                  the raft group, and its member deletes the data.
//	rebuild, joining  DropReplica applied. The same entry adds a replica with a new ID on
//	                  the same member, which copies the data from the other replicas.
//	(no flag)         PromoteReplica applied. The new replica votes, and the same entry
//	                  removes the shard from the member's CORRUPT alarm.
//
// If the member is removed or lost meanwhile, the rebuild ends without a new replica, and the
// scheduler repairs the shard as usual.

// rebuildReplica starts or cancels a rebuild.
func (s *State) rebuildReplica(c *kvdpb.RebuildReplica) *kvdpb.PlacementResult {
	d, refused := s.live(c.GetShard())
	if refused != nil {
		return refused
	}
	r := d.ReplicaByID(c.Replica)
	switch {
	case r == nil:
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "shard %d has no replica %d", d.Shard, c.Replica)
	case c.Cancel && r.Rebuild && (r.Leaving || r.Joining):
		return Reject(kvdpb.PlacementResult_BUSY, "replica %d of shard %d is already leaving", r.Replica, d.Shard)
	case c.Cancel != r.Rebuild:
		// The replica is already in the requested state, as after a repeated command.
		return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(d)}
	case d.Config != c.Config:
		return staleReplicas(d, c.Config)
	}
	if !c.Cancel {
		if refused := s.refuseRebuild(d, r); refused != nil {
			return refused
		}
	}
	next := cloneForReplicaChange(d)
	next.ReplicaByID(r.Replica).Rebuild = !c.Cancel
	s.setShard(next)
	s.Changed()
	return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(next)}
}

// refuseRebuild returns a rejection if a rebuild of r cannot start, and nil otherwise.
func (s *State) refuseRebuild(d *kvdpb.Descriptor, r *kvdpb.Replica) *kvdpb.PlacementResult {
	if refused := s.busy(d); refused != nil {
		return refused
	}
	if m := s.Members[r.Member]; m == nil || m.Learner {
		return Reject(kvdpb.PlacementResult_INVALID, "member %016x cannot be given a replica", r.Member)
	}
	if r.NonVoting {
		return Reject(kvdpb.PlacementResult_INVALID, "replica %d of shard %d does not vote", r.Replica, d.Shard)
	}
	if len(d.Replicas) == 1 {
		return Reject(kvdpb.PlacementResult_INVALID, "replica %d is the only one of shard %d: there is nothing to rebuild it from", r.Replica, d.Shard)
	}
	if !SoundMajority(d, r.Replica, func(m uint64) bool { return !Corrupt(s.Alarms, d.Shard, m) }) {
		return Reject(kvdpb.PlacementResult_INVALID, "no majority of the other replicas of shard %d is intact", d.Shard)
	}
	return nil
}

// SoundMajority reports whether more than half of a shard's voters, not counting the given replica,
// are intact. It calls sound(member) to find out whether a member's replica is intact.
func SoundMajority(d *kvdpb.Descriptor, replica uint64, sound func(member uint64) bool) bool {
	return replication.HasQuorumWithout(d.Replicas, replica, func(r *kvdpb.Replica) bool { return sound(r.Member) })
}

// Corrupt reports whether an alarm says that a member's replica of a shard has diverged and has not
// been rebuilt since.
func Corrupt(alarms []*kvdpb.Alarm, shard, member uint64) bool {
	for _, a := range alarms {
		if a.Member != member || a.Type != kvdpb.Alarm_CORRUPT {
			continue
		}
		if _, found := slices.BinarySearch(a.Shards, shard); found {
			return true
		}
	}
	return false
}

// Corrupt calls the function [Corrupt] with the view's active alarms. It is cheap if no alarm is
// active.
func (v *View) Corrupt(shard, member uint64) bool { return Corrupt(v.Alarms, shard, member) }

// refuseCorrupt rejects a split or merge of a shard that has a corrupt replica. The operation would
// copy the corrupt data into another shard. The CORRUPT alarm does not list that shard, so the data
// would then count as intact.
func (s *State) refuseCorrupt(d *kvdpb.Descriptor) *kvdpb.PlacementResult {
	for _, r := range d.Replicas {
		if Corrupt(s.Alarms, d.Shard, r.Member) {
			return Reject(kvdpb.PlacementResult_BUSY, "replica %d of shard %d is corrupt: rebuild it first", r.Replica, d.Shard)
		}
	}
	return nil
}

// clearCorrupt removes a shard from a member's CORRUPT alarms, after the member's replica was
// removed or rebuilt. An alarm that lists no other shard is cleared.
func (s *State) clearCorrupt(shard, member uint64) {
	if !Corrupt(s.Alarms, shard, member) {
		return
	}
	left := make([]*kvdpb.Alarm, 0, len(s.Alarms))
	for _, a := range s.Alarms {
		i, found := slices.BinarySearch(a.Shards, shard)
		if a.Member == member && a.Type == kvdpb.Alarm_CORRUPT && found {
			if len(a.Shards) == 1 {
				continue
			}
			a = proto.CloneOf(a)
			a.Shards = slices.Delete(a.Shards, i, i+1)
		}
		left = append(left, a)
	}
	s.Alarms = left
	s.dirty.meta = true
}

// rejoin returns the new replica that replaces old in a rebuild. It returns nil if old is not being
// rebuilt, or if its member can no longer hold a replica.
func (s *State) rejoin(d *kvdpb.Descriptor, old *kvdpb.Replica) *kvdpb.Replica {
	if m := s.Members[old.Member]; !old.Rebuild || m == nil || m.Learner {
		return nil
	}
	return &kvdpb.Replica{Member: old.Member, Replica: nextReplica(d), NonVoting: true, Joining: true, Rebuild: true}
}

// Rebuilds reports the progress of rebuilding a member's replica of a shard. The parameter "old" is
// the ID of the replica that is being replaced. The result "going" is true while the rebuild is in
// progress. The result "replica" is the ID of the new replica once it is a voter, and 0 until then.
func Rebuilds(d *kvdpb.Descriptor, member, old uint64) (replica uint64, going bool) {
	r := replicaOn(d, member)
	switch {
	case r.GetRebuild():
		return 0, true
	case r == nil || r.Replica <= old || r.Joining || r.Leaving:
		return 0, false
	}
	return r.Replica, false
}
