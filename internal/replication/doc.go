// Package replication records which default replica count a cluster was created with.
//
// A cluster that this release creates has a scaling default: three replicas per shard, and five
// once five members vote. A cluster that an earlier release created keeps three.
//
// # The mark
//
// A new cluster starts at level 0, where its first entry cannot have a new field, and a later entry
// could be lost in a crash. So the first entry starts the first shard's Config counter at 2^32
// instead of 0.
//
// # Invariants
//
//   - The mark is never lost. Every release only increments that counter and compares it for
//     equality, and the first shard outlives splits, merges and --force-new-cluster.
//   - Only the schedulers and reports read the mark. Applying an entry never depends on it, so it
//     needs no level. A sequencer of an earlier release schedules three replicas.
package replication
