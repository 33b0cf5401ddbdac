// Package archive defines the format of the continuous backup, and reads, restores, verifies and
// merges its files. Package feature/archive/archiver writes them.
//
// # Layout
//
// At the target, each timeline of a cluster has a directory named ID-NUMBER. The code calls a
// timeline a line. ID is a random backup id, or the cluster ID for backups that began below cluster
// compatibility level 5. A new timeline starts when the cluster's history has diverged from the
// backup, because the cluster was restarted from an older disk image or with --force-new-cluster.
//
//	ID-NUMBER/log/FROM-TO-TIME-RUN.kvdlog   the changes of revisions FROM to TO
//	ID-NUMBER/base/REVISION-TIME-RUN.db     a base: a snapshot of the store; .db.age if encrypted
//	ID-NUMBER/damaged/TIME-SIZE-NAME        an empty marker of a file that is known to be corrupt
//	ID-NUMBER/mark-...                      empty markers; see package backupadmin/timelines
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
// # MERGED internal feature backup damage
//
// Package damage recognizes the corrupt files of a continuous backup from a listing of file names
// and sizes, without reading the files. The member that writes the backup and the tools that read
// it all use this package, so they agree on what can be restored.
//
// # MERGED internal feature backup heartbeats
//
// Package heartbeats stores the heartbeats of a member's idle tenants in one shared file.
//
// A heartbeat is an empty log file that proves that a cluster did not change until a certain time.
// A bucket bills each request, so one file per tenant and minute would make idle tenants expensive.
// The shared file is in the host cluster's backup:
//
//	kvd-tenants/.idle/ID-DAY-RUN.json
//
// ID is the backup ID, DAY the date of the last update, and RUN a random number that identifies the
// member's process. The content is a JSON object that maps the path of each heartbeat, relative to
// the host cluster's target, to its content. That content is an ordinary log file, encrypted like
// the others.
//
// # Invariants
//
//   - A shared file holds no change. If it is lost, corrupt or unknown to a reader, a tenant's
//     backup only appears to end at its last own file.
//   - A heartbeat stays in the file until its writer replaces it or the retention period ends.
//   - Shared heartbeats extend the restorable periods, but never decide whether timelines ran at
//     the same time. A timeline records the end of its parent from the tenant's own files.
//
// # MERGED internal feature backup timelines
//
// Package timelines works out how the timelines of one continuous backup are related: which
// incarnation of the cluster wrote each, which timeline it branched from, and which timelines ran
// at the same time. It uses only file names, so members can do this for an encrypted backup too.
//
// A cluster that was forced after a disaster cannot be told from a copy that was forced for
// staging, so both continue the backup in a new timeline, a branch. Readers ask which timeline is
// meant until an operator records a preference. If the original of a copy keeps writing, that is a
// conflict: members then also report a problem, and prune only their own timeline.
package archive
