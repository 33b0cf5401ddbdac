// Package diagnostics groups the code that shows how a cluster is used: its key tree, space, hot
// keys, slow requests, profiles and the support bundle. Package feature describes the subpackages.
//
// It reads what the request path records in api/usage, api/heat and shard/traffic.go, and lists key
// trees through router/tree.go.
package diagnostics
