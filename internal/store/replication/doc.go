// Package replication records which default replica count a cluster was created with.
//
// In a cluster that this release creates, the default scales with the cluster: three replicas per
// shard, and five once the cluster has five voting members. A cluster that an earlier release
// created keeps three replicas.
//
// # The mark
//
// A cluster whose default scales is marked in its first log entry, because a later entry could be
// lost in a crash. The mark cannot be a new field, because a new cluster starts at compatibility
// level 0, which allows no new fields. Instead, the first entry sets the Config counter in the
// first shard's descriptor to 2^32 instead of 0.
//
// # Invariants
//
//   - The mark is never lost. Every release only increments that counter and compares it for
//     equality, and the first shard survives splits, merges and --force-new-cluster.
//   - Only the schedulers and reports read the mark. Applying an entry never depends on it, so it
//     needs no new compatibility level. A sequencer of an earlier release schedules three replicas.
package replication
