// Package server assembles a member from its parts and takes it apart again: a [Host], which a
// process has once, and a [Cluster] on it, which is this member's part of one etcd.
//
// It owns the order of starting and stopping, and the wiring between packages that do not know each
// other. Package operations carries out what changes the shape of the cluster. Requests for keys
// pass it by: package router has their logic.
//
// A cluster has all that it needs of its host in its site (site.go). Beside the first one there is
// one for each seat of a tenant (seat.go), with raft groups of its own and a tunnel; package
// internal/tenants says when they start and stop. The host tells its mesh who the other hosts are
// from the member list of the first cluster (roster.go). What a [Member] does beside these is to
// keep this host's place in that list.
//
// # Order of starting
//
// Host: data directory (locked, identity checked) · storage engine · a new cluster, if one is
// forced · peer port, so that one in use is told before anything runs · raft log. Cluster:
// placement node and its replica · watch hub, replica manager, router · client ports. Then others
// may connect, and all parts run. A member is ready when the sequencer answered it and it has
// published its client URLs. Seats start once it serves, and stop before the first cluster.
//
// # Order of stopping
//
// The client API stops taking requests · this member's shards are released to
// other replicas · the sequencer is released, after the shards of all members
// that stop at the same moment · replicas, raft log, mesh, engine, directory.
// Nothing is lost if the process dies in between: stopping in order only spares
// the others an election and skips no revision.
//
// Before all that the others are told (placement/leave.go), and hand this member nothing from then
// on. Shards are released a second time, because a hand-over may have been on its way. At last the
// router takes leave of each other member (router/farewell.go), which then knows that what it had
// sent and has no answer to was not carried out. See Cluster.handOver.
package server
