// Package histogram counts durations in buckets whose bounds double. An observation costs two
// atomic additions, which is cheap enough for the request path.
//
// The package does not depend on Prometheus. Metrics code reads a Snapshot. Observe must never
// allocate or take a lock.
package histogram
