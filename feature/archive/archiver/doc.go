// Package archiver writes the continuous backup. One member stores the changes of all shards, at
// most ten seconds after they happen, in the format of package feature/archive. The package also
// serves the API through which an operator configures the backup, flushes it, and adds a snapshot
// to it (admin.go).
//
// # Choosing the writer
//
// The backup's storage location, the target, is a cluster setting. The member that writes the
// backup is called the writer. Members are ordered by ID, with the sequencer's member last. The
// first running member writes, and the others check every few seconds that a member before them is
// writing. If that member is gone, or has stored nothing for a minute, the next one continues after
// the last stored file. There is no lock. Two concurrent writers are harmless, because a revision
// has only one content and a restore accepts any chain of files.
//
// # What is written
//
// A watch of all keys delivers whole revisions in order. Five seconds of changes, or 8 MiB, make
// one log file. While the storage is unavailable, the watch is not read: it keeps only what it has
// read ahead, and later resumes from disk. Before each file, the writer records its progress in the
// cluster state (placement/clusterstate/backup.go). Replicas keep the history that is not stored
// yet for up to a day. If they have discarded it, the log continues after a gap, and a new base
// snapshot is stored at once.
//
// Users, roles and leases change without revisions, so each change gets the time at which a member
// notices it. Every member observes users and roles (observe.go). The writer lists leases whenever
// a member announces a change, and every five seconds (leases.go). Every member also observes the
// settings and tenants (config.go). Lease changes that are not stored yet are forgotten when the
// writer, the target or the keys change. The next listing shows the resulting leases, but not when
// they changed.
//
// A base snapshot is a copy of the whole store. A new one is stored each day, and whenever the end
// of the log cannot be restored. The writer also records the cluster's hash of its state
// periodically, for archive.Verify. By default, the base of all but the smallest stores is
// compressed and streamed to the storage while the shards are read (base.go).
//
// # Copies of the cluster
//
// Each incarnation of the cluster writes its own timeline (copies.go). Retention covers only that
// timeline and its ancestors, and only the timeline itself while it has a conflict with a copy.
//
// # Tenants
//
// A tenant has a second archiver, which writes the tenant's data to the host cluster's backup
// ([Included]). It uses the host cluster's settings and backup ID. The ID lets the host cluster's
// writer recognize the files of former tenants and remove them when they expire. In a bucket,
// idle tenants share one file for their heartbeats (idle.go).
//
// # Reporting
//
// The writer lists the storage every minute (inspect.go). What it reports as restorable comes from
// that listing and from the files that it has stored since. Files that disappear or shrink, files
// whose checksum fails during a merge, and repeated failures of base snapshots or retention are
// reported as problems. Marker files in the storage tell the next writer which files are corrupt
// (inspect.go).
//
// # Encryption
//
// If the settings name public keys, all content is encrypted to them, and no member can read it.
// Resuming, merging and retention use only names and checksums.
//
// # Invariants
//
// A revision is never reported as stored unless it is. A file is stored only after its last
// revision is recorded in the cluster state. A timeline that has higher revisions than the recorded
// one is never continued. A base snapshot is stored only after the cluster configuration that was
// in effect when it was taken. The archiver never blocks the member: it only reads, and waits for
// the storage in the background.
package archiver
