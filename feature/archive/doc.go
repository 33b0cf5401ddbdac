// Package archive defines the format of the continuous backup, and reads, restores, verifies and
// merges its files. Package feature/archive/archiver writes them.
//
// # Layout
//
// At the target, each timeline of a cluster has a directory named ID-NUMBER. ID is a random backup
// id, or the cluster ID for backups that began below cluster compatibility level 5. A new timeline
// starts when the cluster's history has diverged from the backup, because the cluster was restarted
// from an older disk image or with --force-new-cluster.
//
//	ID-NUMBER/log/FROM-TO-TIME-RUN.kvdlog   the changes of revisions FROM to TO
//	ID-NUMBER/base/REVISION-TIME-RUN.db     a base: a snapshot of the store; .db.age if encrypted
//	ID-NUMBER/damaged/TIME-SIZE-NAME        an empty marker of a file that is known to be corrupt
//	ID-NUMBER/mark-...                      empty markers; see marker.go and standby.go
//	kvd-tenants/NAME-CLUSTER/ID-NUMBER/...  the same for each tenant, with the host cluster's ID
//
// The file names are enough to decide what can be restored (windows.go) and to continue a backup,
// so neither task needs a private key. TIME is the last time that a file covers, never a timestamp
// of the storage. RUN is a random number that identifies the writer, so two concurrent writers do
// not overwrite each other's files. A revision has the same changes in every file, so any sequence
// of files without a gap gives the correct history.
//
// A log file with FROM above TO has no revisions. It is either a heartbeat, which shows that
// nothing changed until TIME and is replaced by the next file, or a state file, which holds changes
// to users, roles, leases, the configuration or the compaction revision, and is kept. File names
// cannot show that a state file is missing, so the next log file refers to it in its content.
//
// # Log files
//
// A log file consists of one or more parts with consecutive revisions. The files of one hour are
// merged by concatenation, which needs no private key either. A part is:
//
//	magic     "kvdlog01"
//	kind      0, or 1 if the content is encrypted with age (1 byte)
//	length    of the content (8 bytes, big endian)
//	SHA-256   of the content
//	content   frames: length (4 bytes, big endian), CRC-32C of the payload (4 bytes), payload
//
// A payload is one ArchiveFrame, compressed with zstd: first the head, then any number of blocks,
// then the end.
//
// # Bases
//
// A base is a snapshot in etcd's format, encrypted as a whole, or from level 8 a compressed base:
//
//	header    one line of text that begins with "kvdbase01"
//	sections  the rows (basewriter.go) in key order, cut at each shard and every 64 MiB
//	leases    a section with the ID and the TTL of each lease, if there are any
//	index     a section with one ArchiveIndex, which has the SHA-256 of every other section
//	padding   zeros
//	footer    the index's offset and length (8 bytes each), and the SHA-256 from the index to here
//
// A section consists of frames as in a log file, and is encrypted on its own, so a reader can seek
// to a key range. A base is one file, so it appears and expires atomically.
//
// Both formats have the same file names on purpose. An older reader that overlooked a base could
// pick the wrong timeline or report success without having checked the base. Instead, it sees the
// right periods, fails to open the file, and uses an earlier base or reports the error.
//
// # Other mechanisms
//
//   - Corrupt files are recognized from a listing alone (damage.go).
//   - Idle tenants share one file for their heartbeats (heartbeat.go).
//   - File names show how the timelines are related (timeline_tree.go).
//
// # Guarantees
//
//   - [Restore] writes the keys, leases, users and roles of the requested point, with the history
//     since the base or a later compaction. If a needed file is corrupt or missing, it uses other
//     files that hold the same changes. If there are none, it fails and names the file or the gap.
//   - No file makes a reader panic or hold more than one frame in memory.
//   - Later releases read every version of the format.
//
// # Invariants
//
// A wrong clock never empties a backup: [Catalog.Obsolete] keeps a minimum number of bases. Nothing
// is written outside the target.
//
// # Related packages
//
//	archiver  writes the backup on the members, and serves its API
//	client    starts, stops and verifies the backup, and rebuilds a cluster from it
//	restore   restores a backup into a running cluster
//	store     the storage: a directory or a bucket; storetest supports its tests
//
// The commands are in cmd/kvctl/backupcmd, and the writer's progress is in
// placement/clusterstate/backup.go. Snapshots are in the top-level package backup, and targets and
// encryption keys are in config/backuptarget.
package archive
