// Package client replicates a live etcd or kvd cluster (the source) to a kvd cluster (the
// standby). It first copies the store with its history, and then replicates each new revision,
// along with leases, users and roles. Package source does the reading, and package
// feature/migrate does the writing.
//
// # Guarantees
//
//   - All state is stored in the standby. [Replicator.Run] can be stopped at any time and restarted
//     on any machine, and resumes after the revision that the standby has reached. A new run stops
//     the previous one.
//   - Failed requests are retried until the context ends. If the source has compacted the next
//     revisions, the copy restarts and transfers only the differences.
//   - Each time it connects to the source, the replicator compares the revisions and the recent
//     changes. If the source has lost writes, it records the difference in the standby and stops.
//   - Before a copy skips the revisions that the standby has, it checks them against the snapshot.
//   - Every leased key has its lease, even if that has already ended at the source.
//   - During a copy, this machine's disk holds one snapshot of the source.
//
// # Preflight checks
//
// The checks in preflight.go collect the facts that decide whether a migration can succeed, and
// what it leaves behind. They change nothing in either cluster.
//
// # Cutover
//
// [Replicator.Switch] blocks the source's writes (package fence), copies the remaining revisions,
// compares both clusters, and opens the standby for writes. The two clusters never accept writes at
// the same time, and a kvd source stops renewing leases and serving reads before the standby
// opens. An etcd source cannot, so Switch refuses while it has clients, unless a proxy is in use or
// the operator confirms that they have moved (clients.go).
//
// Before writes are allowed at the source again, after a failure ([Replicator.Switch]) or on
// request ([Abort]), a new standby session is started. This prevents any earlier cutover attempt
// from opening the standby.
//
// # What it must never do
//
// The replicator must never tell the standby that a revision is complete before it has sent all of
// that revision's events. It must never write to the source; the fence is an alarm, not a write.
package client
