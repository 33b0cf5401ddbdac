package replication

import (
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Voters counts a shard's lasting voters on the members that include selects. A replica that is
// being rebuilt keeps its place, so it counts.
func Voters(d *kvdpb.Descriptor, include func(member uint64) bool) (n int) {
	for _, r := range d.GetReplicas() {
		if (r.Rebuild || r.LastingVoter()) && include(r.Member) {
			n++
		}
	}
	return n
}

// Exceeds reports whether any of the shards has, or is getting, more than n replicas. A replica
// that is being moved counts once.
func Exceeds(shards []*kvdpb.Descriptor, n int) bool {
	return slices.ContainsFunc(shards, func(d *kvdpb.Descriptor) bool {
		replicas := 0
		for _, r := range d.Replicas {
			if r.Replaces == 0 && (!r.Leaving || r.Rebuild) {
				replicas++
			}
		}
		return replicas > n
	})
}

// Weaker reports whether a Raft group with that many voters is less safe than one with the wanted
// number. Three voters are as safe as four. One is less safe than two, because it has no second
// copy.
func Weaker(voters, wanted int) bool {
	return voters < min(wanted, 2) || Tolerates(voters) < Tolerates(wanted)
}
