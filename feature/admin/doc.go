// Package admin serves and carries out operators' changes to a cluster's layout and settings: shard
// splits, merges, moves, transfers and rebuilds, member removals, settings and rate limits.
//
// # Services
//
//   - [NewShardService] lists and changes shards, changes settings and removes members. It
//     validates requests and formats responses, and [Operations] does the work.
//   - [NewMemberService] has the membership changes that etcd's API lacks. Its methods require the
//     root role, and are recorded in the audit log. The placement group decides whether a change is
//     safe. A tenant must never serve it, because the tenant's hosts choose its members.
//   - [NewLimitService] lists, sets and removes rate limits. Package admission enforces them.
//   - [NewConsoleService] serves the static files of the web console. The console makes all of its
//     requests through the JSON gateway.
//
// # Operations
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
// # Related packages
//
// The commands are in cmd/kvctl/admincmd. The state is in placement/clusterstate (operation.go,
// settings.go and limits.go).
//
// [Recover] is the client side of `kvctl recover`, which restores quorum after members were
// permanently lost. The members' side is package server/recovery, because it restarts the member
// and rewrites its data.
package admin
