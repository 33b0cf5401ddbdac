// Package integrity detects replicas whose data has diverged from the other replicas.
//
// # How it works
//
// A shard's owner hashes its own replica at some raft index. Every other replica waits until it has
// applied that index too, and then hashes its history up to the same revision as the owner. Apply
// is deterministic and ordered by revision, so any difference indicates a fault in a disk, in
// memory or in kvd. Hashes are compared only if the replicas have the same generation and the same
// compaction revision. Otherwise the replica is checked again in the next round.
//
// A large shard is compared in parts of its key range, each at its own index and with its own
// timeout, so a check of any size finishes as long as it makes progress. [Checker.Unchecked]
// lists the shards whose checks keep failing.
//
// Lease records are compared too. They have no revision, so they are compared only if both replicas
// have the same shard state. That state includes a count of the lease decisions that the replica
// has applied.
//
// A replica has diverged if it differs from a majority of all replicas. If no hash has a majority,
// the replicas that differ from the owner have diverged. A difference counts only after two
// consecutive checks have found it. The CORRUPT alarm is then raised for the member, and as in etcd
// all members reject writes (package space) while it is active. The alarm also lists the affected
// shards. Their replicas on that member are fenced: package manager takes away their ownership, and
// package router does not read from them. The alarm can be disarmed by hand, and clears
// automatically once each such replica has been rebuilt or removed (package placement).
//
// # The placement group
//
// Its owner compares its replicas in the same way, as whole states at one raft index. A member
// whose replica has diverged gets a CORRUPT alarm without shards, which stays active until it is
// disarmed. A member cannot run without that replica, so the member must be replaced.
//
// # Pacing
//
// Shards are checked one at a time, each once per period ([DefaultPeriod] by default). If no period
// is configured, the pauses are long enough that checking takes at most 2% of the time.
//
// # What it must never do
//
// It must never block apply or a request. It must never draw conclusions from data that it could
// not read: a member that is unreachable or lagging is not corrupt.
package integrity
