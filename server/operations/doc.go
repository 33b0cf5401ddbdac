// Package operations carries out operators' changes to a cluster's layout and settings: shard
// splits, merges, moves, transfers and rebuilds, and setting changes.
//
// A request is recorded in the placement group, and the shard's owner carries it out from there. A
// merge goes to the leader's scheduler, which first moves its replicas. The calls in this package
// only start an operation and monitor it. An operation therefore survives the loss of its caller,
// and a call that times out reports that the operation continues.
//
// The balancer runs on the sequencer's member. When the scheduler calls it, it collects the
// members' load reports or executes a split (see placement.LoadSource).
//
// This package must never make balancing decisions itself, or change raft groups directly.
package operations
