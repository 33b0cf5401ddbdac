// Package usage records what the clients of one member do: the busiest clients, hot keys, request
// latency and slow requests. Package api records the data. Packages
// internal/feature/diagnostics/node and internal/feature/health/node read it and aggregate it
// across members.
//
// It must never store a value or make a request wait.
package usage
