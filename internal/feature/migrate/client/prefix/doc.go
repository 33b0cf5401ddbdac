// Package prefix copies the keys under one prefix from a live cluster to another cluster,
// optionally under a different prefix, and keeps the copy in sync.
//
// # Guarantees
//
//   - Each change is applied exactly once and in order, despite lost connections and crashes.
//     Progress is stored in the destination and updated in the same transaction as the copied keys,
//     so a later run on any machine resumes from there.
//   - Only one process copies at a time. When another process takes over a copy, the first one
//     stops.
//   - A transaction at the source is applied atomically at the destination. While the copy is
//     catching up, consecutive transactions may be combined. A transaction is split only if it
//     exceeds the destination's size limit.
//   - Leases are copied with their IDs and TTLs, and stay alive for as long as they do at the
//     source.
//   - If changes cannot be replayed, both sides are compared and only the differences are written.
//     This happens when the source has compacted the needed history, or when the destination has
//     expired leases while no copy was running.
//
// The destination assigns its own revisions and versions.
package prefix
