// Package diagnostics reports how a cluster is used: the key tree, space usage, hot keys, request
// rates, slow requests, the busiest clients, watch lag and leases.
//
// Any member can serve these reports. It inspects its own replicas, queries the other members for
// data that only they have, and aggregates the results. Members that do not respond in time are
// listed in the response, which then covers the remaining members.
//
// [NewService] serves the reports, and limits the size of every response. [NewDebug] serves
// profiles, request traces and the log level over HTTP. These concern the whole process, so a
// tenant must never serve them.
//
// # What it must never do
//
//   - Store anything in replicated state.
//   - Request more at once than a member can handle alongside its normal work.
//   - Fail because another member fails.
//
// # Related packages
//
// The request path records the data in package usage and in shard/load.go. Key trees come from
// router/tree.go. The commands, including the support bundle, are in cmd/kvctl/healthcmd.
package diagnostics
