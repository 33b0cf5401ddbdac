package clusterstate

import (
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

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
