// Package operator plays the operator of a cluster: rounds in which somebody restarts, upgrades,
// replaces, adds and removes members, splits, merges, moves and hands over shards, changes
// settings, renews certificates, saves a snapshot and restores it, all in an order that follows
// from a seed, while clients use the cluster and members die, freeze and have slow disks.
//
// Once all members run today's build there are tenants, which are made, renamed, deleted, undeleted
// and restored. Each has clients and cargo of its own, and is judged as the first cluster is. The
// clients of some connect at the seats alone. Those of the others connect at any member, and may
// feel it when one stops, because it may carry their connections.
//
// The operator knows nothing but what tools say. Before a member is stopped, one of the documented
// ways to ask says that it may be: `kvctl member safe-to-stop`, `kvctl status`, or /readyz of all
// members. Everything else is tried at once, and tried again where it is refused. What to do about
// something that is wrong is what `kvctl status` advises.
//
// # What is judged
//
//   - Nothing that was acknowledged is lost. Package traffic records all requests and watches, and
//     package history judges them; the cargo, which makes the shards large, is compared at the end.
//   - No request fails, or waits for more than a second, because of a step that the tools allowed.
//     Shards are cut so that clients write to all of them: one without a majority shows.
//   - What tools call well is well: a member is killed the moment that `kvctl status` says so, and
//     writes go on within etcd's election time.
//   - From whatever happened, the advice of `kvctl status` leads back to a cluster that is well.
//
// A machine that is busy with other things delays a request as well. A control in the same process
// does what every write needs, without kvd: it wakes by a timer and syncs a few bytes to the disk
// that the members use. What it was late while a request waited is taken off the wait as often as a
// write depends on it; see control.
//
// With -faults=2 two things happen at once, such as the loss of a majority. Writes may stop then,
// but nothing may be lost, and members that come back must bring the cluster back.
package operator
