package replication

import (
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// In a cluster that this release creates, the default replica count scales with the cluster: three
// replicas per shard, and five once the cluster has five voting members. A cluster that was created
// before the default scaled keeps three replicas. From compatibility level 8 on, the field
// PlacementState.ReplicasScale holds this choice.
//
// The choice must be in the cluster's first log entry, because a later entry could be lost in a
// crash. A first entry below level 8 cannot have that field, so it starts the Config counter of the
// first shard at 2^32 instead. Every release preserves this mark, because it only increments the
// counter and compares it for equality. The rise to level 8 copies the mark into the field, and the
// counter has no special meaning afterward.

// Large is the number of voting members at which the default replica count grows from three to
// five, in clusters whose default scales. It is also that larger replica count.
const Large = 5

// scalingMark marks a cluster whose default replica count grows with the number of members. Such a
// cluster starts the Config counter in its first shard's descriptor at this value instead of 0. The
// value is stored in the cluster state, so the constant must never change.
const scalingMark = 1 << 32

// HasScalingMark reads the form of PlacementState.ReplicasScale that is used below level 8. first
// is the descriptor of the cluster's first shard, and may be nil.
func HasScalingMark(first *kvdpb.Descriptor) bool { return first.GetConfig() >= scalingMark }

// WithScalingDefault returns a copy of a new cluster's first log entry. The copy is marked so that
// the default replica count grows with the number of members. Pass explicit if the entry starts
// the cluster at level 8 or above.
//
// If the cluster starts with five (Large) or more members, each empty shard gets a replica on every
// voting member. A shard that was restored from a backup keeps the replicas for which the restore
// wrote data. The scheduler adds its other replicas later.
func WithScalingDefault(entry *kvdpb.PlacementInit, explicit bool) *kvdpb.PlacementInit {
	entry = proto.CloneOf(entry)
	entry.ReplicasScale = explicit
	for i, d := range entry.Shards {
		if i == 0 && !explicit {
			d.Config = scalingMark
		}
		if d.Restored || len(entry.Members) < Large {
			continue
		}
		for _, m := range entry.Members {
			if m.Votes && d.ReplicaOn(m.Id) == nil {
				r := &kvdpb.Replica{Member: m.Id, Replica: uint64(len(d.Replicas)) + 1}
				d.Replicas, d.Initial = append(d.Replicas, r), append(d.Initial, proto.CloneOf(r))
			}
		}
	}
	return entry
}
