// Package archiver writes the continuous backup. One member stores the changes of all shards, at
// most ten seconds after they happen, in the format of package backup/archive.
//
// # Choosing the writer
//
// The target is a cluster setting. Members are ordered by ID, with the sequencer's member last. The
// first running member writes, and the others check every few seconds that a member before them is
// writing. If that member is gone, or has stored nothing for a minute, the next one continues after
// the last stored file. There is no lock. Two concurrent writers are harmless, because a revision
// has only one content and a restore accepts any chain of files.
//
// # What is written
//
// A watch of all keys delivers whole revisions in order. Five seconds of changes, or 8 MiB, make
// one log file. While the storage is unavailable, the watch is not read: it uses no memory, and
// later resumes from disk. Before each file, the writer notes its progress in the cluster state
// (placement/clusterstate, backup.go), so replicas keep unstored history for up to a day. If they
// have discarded it, the log continues after a gap and a new base is stored at once.
//
// Users, roles and leases change without revisions, so their changes are dated when they are
// observed. Every member observes users and roles (observe.go). The writer lists leases whenever
// a member announces a change, and every five seconds (leases.go). Every member also observes the
// settings and tenants (config.go). Lease changes that are not stored yet are forgotten when the
// writer, the target or the keys change. The next list finds their result, but not their times.
//
// A base is a snapshot of the whole store. A new one is stored each day, and whenever the end of
// the log cannot be restored. The writer also records the cluster's hash of its state periodically,
// for archive.Verify.
//
// # Tenants
//
// A tenant has a second archiver for its part of the host cluster's backup ([Included]). It follows
// the host cluster's settings and uses its backup id, so the host cluster's writer can recognize
// the files of former tenants, and removes them when they expire.
//
// # Reporting
//
// The writer lists the storage every minute (inspect.go). What it reports as restorable comes from
// that listing and from the files that it has stored since. Files that disappear or shrink, files
// whose checksum fails during a merge, and repeated failures of bases or retention are reported as
// problems. Markers in the storage pass corruption on to the next writer (damage.go).
//
// # Encryption
//
// If the settings name public keys, all content is encrypted to them, and no member can read it.
// Resuming, merging and retention use only names and checksums.
//
// # Invariants
//
// A revision is never reported as stored unless it is. No file is stored before the cluster has
// noted its last revision, and a timeline with later revisions is never continued. No base is
// stored before the configuration of its time. The archiver never blocks the member: it only reads,
// and waits for the storage in the background.
package archiver
