// Package timeutil has sleeps and periodic loops that end with their context, and scales protocol
// timeouts to the configured election timeout.
//
// # MERGED internal base backoff
//
// Package backoff computes retry delays that double up to a maximum. It adds no jitter and never
// decides whether to retry: the caller owns the loop.
//
// # MERGED internal base debounce
//
// Package debounce measures how long conditions have held without interruption. It uses the
// monotonic clock, so a change of the wall clock has no effect. The measurements are lost when the
// process restarts.
//
// # MERGED internal base monotime
//
// Package monotime represents readings of the monotonic clock as integers, for deadlines and ages
// that are kept in atomic variables.
//
// Time.UnixNano is wrong for that purpose because it reads the wall clock: if the clock is set back
// by an hour, a deadline comes an hour late.
//
// A reading is valid only in the process that took it. It must never be stored or sent.
//
// # MERGED internal base progress
//
// Package progress detects stalled work: some work has started, and none has finished for a long
// time. Being idle does not count as a stall, however long it lasts.
//
// It must never block, or cost more than a few atomic operations per unit of work.
//
// # MERGED internal base histogram
//
// Package histogram counts durations in buckets whose bounds double. Metrics code and health checks
// read a HistogramSnapshot. Observe must never allocate or take a lock.
//
// Prometheus' histogram is not used, because each request is observed and each tenant has its own
// histograms. With 20 buckets, an observation takes 18 ns instead of 49 ns, and a new histogram
// allocates 288 bytes instead of 1,424 bytes (BenchmarkAgainstPrometheus, -cpu 1, AMD EPYC, median
// of five runs).
package timeutil
