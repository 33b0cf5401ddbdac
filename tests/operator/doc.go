// Package operator simulates a cluster's operator. In each round, the operator restarts, upgrades,
// replaces, adds and removes members; splits, merges, moves and transfers shards; changes settings;
// renews certificates; and saves and restores a snapshot. A seed determines the order. Meanwhile
// clients use the cluster, and members crash, freeze and have slow disks.
//
// Once all members run the current build, tenants are also created, renamed, deleted, undeleted and
// restored. Each tenant has its own clients and bulk data, and is checked like the host cluster.
// The clients of some tenants connect only to hosts that run a member of that tenant. The clients
// of the other tenants connect to any host. They may notice when a host stops, because that host
// may be relaying their connections.
//
// The operator relies only on what the tools report. Before it stops a member, one of the
// documented checks must say that this is safe: `kvctl member safe-to-stop`, `kvctl status`, or
// /readyz on all members. It attempts every other action immediately and retries if the action is
// rejected. When something is wrong, it follows the advice of `kvctl status`.
//
// # What is checked
//
//   - No acknowledged write is lost. Package traffic records all requests and watches, and package
//     history checks them. The bulk data (cargo), which makes the shards large, is compared at the
//     end.
//   - No request fails or waits for more than a second because of a step that the tools allowed.
//     Shards are split so that clients write to all of them, which exposes any shard without
//     quorum.
//   - When the tools report a healthy cluster, it is healthy: a member is killed as soon as `kvctl
//     status` says so, and writes must resume within etcd's election timeout.
//   - Following the advice of `kvctl status` always leads back to a healthy cluster.
//
// An overloaded test machine also delays requests. To account for that, a probe in the test process
// does what every write needs, without kvd: it wakes on a timer and syncs a few bytes to the
// members' disk. The delay that the probe measures during a request is subtracted from the
// request's latency. It is subtracted several times, because a write waits for the CPU and the disk
// several times. See the control type in package traffic.
//
// With -faults=2, two faults happen at once, which can include the loss of quorum. Writes may then
// stop, but no data may be lost, and the cluster must recover when the members return.
package operator
