// Package usage records what the clients of one member do: the busiest clients, hot keys, request
// latency and slow requests. Package api records the data. Packages
// feature/diagnostics and feature/health read it and aggregate it
// across members.
//
// It must never store a value or make a request wait.
//
// # MERGED api busy
//
// Package busy finds the key prefixes and clients that put the most load on a member.
//
// It samples the KV requests that clients send to this member, and inspects all of them while
// traffic is low. Memory and CPU cost are bounded: a request that is not sampled costs one random
// number, and at most a few hundred requests per second are sampled.
//
// It must never store a value, or any part of a key beyond its prefix.
//
// # MERGED api heat
//
// Package heat records which keys this member's clients accessed and when: per minute for the last
// hours, and in longer intervals for two weeks.
//
// It receives a sample of the requests, each weighted by the number of requests that it represents.
// Each interval keeps at most a few dozen key ranges. The ranges adapt to the accessed keys, so a
// single hot key gets its own range. All intervals together use at most a few megabytes.
//
// It also records the number of requests, their latency and the number of failures in each
// interval. These figures cover all requests, not a sample.
//
// Completed intervals are also written to a file, which is read when the member restarts. The file
// is best effort: it is never synced, its records have checksums, and unreadable records are
// silently dropped.
//
// It must never store a value, or more than the beginning of a key.
//
// # MERGED internal base hotkeys
//
// Package hotkeys picks the most frequently accessed (hot) keys in a sample of requests. The heat
// map of key accesses merges keys into ranges in several steps. It picks the hot keys at every
// step, so that no hot key disappears into a range.
package usage
