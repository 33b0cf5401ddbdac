// Package diagnostics reports how a cluster is used: space usage, hot keys, slow requests, the
// busiest clients, and watch lag.
//
// Any member can serve these reports. It inspects its own replicas, queries the other members for
// data that only they have, and aggregates the results. Members that do not respond in time are
// listed in the response, which then covers the remaining members.
//
// # What it must never do
//
//   - Store anything in replicated state.
//   - Request more at once than a member can handle alongside its normal work.
//   - Fail because another member fails.
//
// # MERGED internal feature diagnostics service
//
// Package service declares the API that shows how a cluster is used: the key tree, space usage,
// hot keys, request rates, slow requests, watches and leases. It limits the size of every response.
//
// [NewDebug] serves profiles, request traces and the log level over HTTP. These concern the whole
// process, so a tenant must never serve them.
package diagnostics
