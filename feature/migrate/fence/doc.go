// Package fence blocks all client writes to an etcd cluster, reports its last revision, and
// unblocks writes again.
//
// # How it works
//
// It raises the CORRUPT alarm for a member ID that does not exist. Each etcd member checks alarms
// when it applies the raft log. Every write after the alarm is therefore rejected, regardless of
// client, member and user: puts, deletes, transactions that may write, and lease grants and
// revocations. This includes the revocations by which etcd expires leases, so a lease that expires
// while fenced remains until Lift. The revision that a quorum reports after the alarm is therefore
// the last one.
//
// Another cluster may take over from the source no earlier than Notice after Raise, because until
// then proxies may still read from the source (package proxy).
//
// The alarm is stored in the log and on every disk, so it survives restarts and leader changes. Any
// user who may change alarms can lift it from anywhere, including with `etcdctl alarm disarm`.
//
// Reads, watches, keep-alives, lease listings and snapshots keep working. The fence does not block
// changes to users, roles and members, or keep-alives, so the migration must read users and leases
// again after fencing. While the fence is active, a member's /health and /readyz report it as
// unhealthy. A supervisor that uses them may restart members, which is harmless.
//
// # Ownership
//
// Each attempt adds an alarm of its own, the claim (package alarmid), and then reads all alarms. Of
// two competing attempts, at least one sees the other's claim and withdraws. Seal repeats the check
// just before the takeover. A claim blocks writes by itself, so neither a delayed request of an
// earlier attempt nor an older kvctl can reopen a cluster that has been replaced.
//
// The claim is raised after alarmid.Fence and removed before it, because older proxies take a claim
// without that alarm for corruption. A fence without a claim therefore comes from an interrupted
// command or from an older release.
//
// # Clients that stay behind
//
// A client that still renews its lease at the source after the cutover believes that it holds its
// locks, while the lease expires in the new cluster. A client that still reads there gets stale
// values. Seal prevents both on kvd with a second alarm. Nothing prevents them on etcd, so a
// cutover from etcd first looks for such clients, and for a proxy (ProxyLease).
//
// # Rejected alternatives
//
//   - The NOSPACE alarm rejects puts, but allows deletes and lease expiry.
//   - Enabling authentication with only our own user also rejects reads and watches. If
//     authentication is already enabled, existing users may have the root role, which cannot be
//     kept from writing. Leases would still expire.
//   - Revoking permissions from roles has the same gap, takes one request per permission, and needs
//     a record of the old permissions to undo it.
//   - Stopped members serve no reads, and their last revision is unknown.
//
// # kvd as the source
//
// kvd checks the alarm when a request arrives, so writes that are already in flight still apply.
// Raise therefore rejects a kvd source. Hold instead waits for Settling, after which no request can
// still be in flight. kvd releases that support standbys do not expire leases while the alarm is
// active. Older releases do.
//
// A member that is paused or cut off may miss the alarm and accept a write later. The second alarm
// prevents that, because the sequencer enforces it, and Seal detects an earlier write.
package fence
