// Package replay writes the revisions of one store into another through the regular client API.
//
// Ops converts a revision's events into transaction operations. Nest fits any number of operations
// into one transaction despite the server's operation limit: the limit applies to the sum of the
// widths of all nesting levels, so a few levels hold very many operations.
//
// Leases mirrors the leases that keys are attached to. The destination's leases have the same IDs
// and TTLs, and stay alive for as long as the source's do.
//
// # MERGED internal feature migrate client back
//
// Package back keeps a stock etcd in sync with the kvd cluster that replaced it, so that a
// migration can be rolled back. Each kvd revision becomes one etcd transaction with the same
// revision number.
//
// # How it works
//
// Each transaction advances the etcd's revision by one, and no other client may write to the etcd.
// The etcd's revision therefore records the progress, and a later run on any machine resumes from
// there. Both clusters have the same history, so they also have the same create and mod revisions,
// versions, leases and lease IDs.
//
// Sending transactions one at a time would wait for a sync of etcd's log each time. etcd does not
// guarantee to execute requests in the order they were sent, so concurrent requests cannot simply
// carry one revision each. Instead, up to 16 revisions form a bundle, which is sent that many times
// concurrently. Each request contains all the revisions, plus compares on their keys that let etcd
// determine which revision is next. That revision is applied, whichever request arrives first. A
// request whose response was lost is sent again, and has no effect if the bundle is complete.
//
// A bundle ends before any revision for which no compare can tell whether it was applied. That
// happens if the revision only deletes a key that the same bundle created, and no other key shows
// the difference.
//
// For each revision number that kvd skipped, a filler key ([Scratch]) is written. This keeps the
// revision numbers equal. The filler key remains in etcd.
//
// # Requirements
//
// The etcd must have kvd's history up to some revision. It is either the migration's source, whose
// fence this package lifts, or an etcd restored from a kvd snapshot. No other client may write to
// it. Proxies avoid it automatically until Turn. Keep other clients away with network rules or
// authentication. Run detects another client's write by an unexpected revision number, and stops
// with an error.
//
// # Limitations
//
//   - While this package is not running, etcd expires leases on its own, which consumes revisions
//     that kvd has used for something else. That etcd can then no longer be used for a rollback,
//     and a new one must be restored from a kvd snapshot.
//   - Users and roles are not replicated back.
//   - Lease TTLs restart at the cutover.
//   - kvd's fence does not block writes that are already in flight, so Turn pauses writes for as
//     long as a request can take.
//   - A transaction is replicated atomically, so one that exceeds etcd's size limit is an error.
//
// # MERGED internal feature migrate client prefix
//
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
package replay
