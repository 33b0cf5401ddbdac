// Package node reports how a cluster is used: space usage, hot keys, slow requests, the busiest
// clients, and watch lag.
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
package node
