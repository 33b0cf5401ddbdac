package events

import (
	"cmp"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// shards describes the shard operations that have ended.
func (d *diff) shards() {
	add := func(first, second uint64, format string) *kvdpb.ClusterEvent {
		e := d.add(kvdpb.ClusterEvent_SHARD, format, first, second)
		e.Shards = []uint64{first, second}
		return e
	}
	for _, s := range d.now.Map.Live() {
		switch old := d.old.Map.ByID(s.Shard); {
		case old == s:
		case old == nil || old.Phase != s.Phase:
			add(s.Parent, s.Shard, "shard %d was split, and shard %d begins at ").Message += keyspace.Format(s.Start)
		default:
			d.replicas(old, s)
			if m := old.Merge; m.GetLeft() == s.Shard && s.Merge.GetAttempt() != m.Attempt && d.now.Map.ByID(m.Right) != nil {
				e := add(m.Right, m.Left, "the merge of shard %d into shard %d was aborted")
				e.Error, e.Warning = cmp.Or(m.Reason, s.MergeFailure.GetReason()), true
			}
		}
	}
	for _, s := range d.old.Map.Live() {
		if d.now.Map.ByID(s.Shard) == nil {
			add(s.Shard, d.now.Map.Lookup(s.Start).GetShard(), "shard %d was merged into shard %d")
		}
	}
	for _, s := range d.old.Map.Seeding() {
		if d.now.Map.ByID(s.Shard) == nil {
			add(s.Parent, s.Shard, "the split of shard %d into the new shard %d was aborted").Warning = true
		}
	}
}

func (d *diff) replicas(old, now *kvdpb.Descriptor) {
	add := func(r *kvdpb.Replica, what string) *kvdpb.ClusterEvent {
		e := d.add(kvdpb.ClusterEvent_SHARD, "the replica of shard %d on %s %s", now.Shard, d.name(r.Member), what)
		e.Shards, e.MemberId = []uint64{now.Shard}, r.Member
		return e
	}
	for _, r := range now.Replicas {
		switch before := old.ReplicaByID(r.Replica); {
		case r.Leaving && before.GetJoining() && !before.Leaving:
			add(r, "was canceled before it was complete").Warning = true
		case !r.Leaving && !r.Joining && (before == nil || before.Joining):
			add(r, "is complete")
		}
	}
	for _, r := range old.Replicas {
		if now.ReplicaByID(r.Replica) == nil {
			add(r, "was removed")
		}
	}
}
