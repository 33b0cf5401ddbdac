// Package usage records what the clients of one member do: the busiest prefixes and clients
// (busy.go), hot keys (heat.go), request latency (pace.go) and slow requests. Package api records
// the data. Packages feature/diagnostics and feature/health read it and aggregate it across
// members.
//
// It must never store a value or make a request wait.
package usage
