// Package load generates client load for cluster tests and measurements.
//
// A Generator runs request loops until it is stopped, and a Recorder collects their latencies.
// Steady is a ready-made workload on top of them that also verifies what the cluster returns. For
// load under fault injection, where requests may fail, use package traffic.
package load
