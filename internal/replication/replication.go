package replication

import (
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Large is the number of voters at which the scaling default increases the replica count. It is
// also the increased count.
const Large = 5

// scalingMark is stored in the cluster state, so it never changes.
const scalingMark = 1 << 32

// Scales reports whether a cluster has the scaling default, given its first shard, which may be
// nil.
func Scales(first *kvdpb.Descriptor) bool { return first.GetConfig() >= scalingMark }

// WithScalingDefault returns a copy of a new cluster's first entry that has the mark. With Large
// voters, empty shards start on all of them. Restored shards start where the restore wrote their
// data, and the scheduler adds the other replicas.
func WithScalingDefault(entry *kvdpb.PlacementInit) *kvdpb.PlacementInit {
	entry = proto.CloneOf(entry)
	for i, d := range entry.Shards {
		if i == 0 {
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

// Tolerates returns how many of its voters a Raft group can lose without losing quorum.
func Tolerates(voters int) int { return max(voters-1, 0) / 2 }
