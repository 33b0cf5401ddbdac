// Package restore loads a continuous backup into a running, empty cluster or tenant. Neither a
// member nor this process has to hold the whole store.
//
//  1. It reads the backup once, to check every file, hash the history and sample split keys. If
//     the history is not wanted or does not fit, it selects the current versions (history.go).
//  2. It closes the cluster, splits the empty shards, and lets the scheduler spread them.
//  3. It reads the backup again, and sends each key range its history in revision order. A base
//     snapshot in key order is sorted on disk, one range at a time.
//  4. It compares the shards' hashes with the hash from step 1, and with the last hash that the
//     source recorded. Only then does it open the cluster.
//
// # Invariants
//
//   - A range consists of whole shards. That stays true, because a standby's shards never merge.
//   - A range has one batch in flight, and a batch holds whole revisions. A shard therefore has all
//     events up to its last revision, which is the only progress that a second try needs.
//   - The cluster records the hash from step 1, and accepts no second try with other data.
//
// Memory grows only with the number of leases and leased keys, and with the largest revision.
// Without history, it also grows with the number of keys that changed after the base snapshot.
package restore
