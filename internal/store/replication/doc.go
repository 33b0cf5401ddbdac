// Package replication records which default replica count a cluster was created with.
//
// In a cluster that this release creates, the default scales with the cluster: three replicas per
// shard, and five once the cluster has five voting members. A cluster that an earlier release
// created keeps three replicas.
//
// From compatibility level 8 on, the field PlacementState.ReplicasScale holds this choice.
//
// # Below level 8
//
// The choice must be in the cluster's first log entry, because a later entry could be lost in a
// crash. A new host cluster starts at level 0, which allows no new fields. Its first entry
// therefore starts the Config counter of the first shard at 2^32. Every release preserves this
// mark, because it only increments the counter and compares it for equality. The rise to level 8
// copies the mark into the field, and the counter has no special meaning afterward.
package replication
