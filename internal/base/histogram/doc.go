// Package histogram counts durations in buckets whose bounds double. Metrics code and health checks
// read a HistogramSnapshot. Observe must never allocate or take a lock.
//
// Prometheus' histogram is not used, because each request is observed and each tenant has its own
// histograms. With 20 buckets, an observation takes 18 ns instead of 49 ns, and a new histogram
// allocates 288 bytes instead of 1,424 bytes (BenchmarkAgainstPrometheus, -cpu 1, AMD EPYC, median
// of five runs).
package histogram
