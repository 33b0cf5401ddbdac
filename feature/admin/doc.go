// Package admin carries out operators' changes to a cluster's layout and settings: shard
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
//
// # MERGED internal feature shards
//
// Package shards is the feature that lists, splits, merges and moves shards, changes cluster
// settings, and removes members. It validates requests and formats responses; package operations
// does the work.
//
// # MERGED internal feature members
//
// Package members serves MemberAdmin, which has the membership changes that etcd's API lacks. Its
// methods require the root role, and are recorded in the audit log. The placement group decides
// whether a change is safe. A tenant must never serve this feature, because its hosts choose its
// members.
//
// # MERGED internal feature ratelimits
//
// Package ratelimits is the feature that lists, sets and removes the rate limits of a cluster.
// Package admission enforces them.
//
// # MERGED internal feature webconsole
//
// Package webconsole is the feature that serves the static files of the web console. The console
// makes all of its requests through the JSON gateway.
//
// # MERGED internal feature recovery client
//
// Package client drives a recovery through the client API of one member, and retries while the
// members restart. It keeps no state, so it may be interrupted at any time.
package admin
