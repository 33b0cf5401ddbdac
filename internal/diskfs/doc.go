// Package diskfs groups the helpers that access files. It has no code of its own.
//
// # File system wrappers
//
// A file operation passes through these wrappers, from top to bottom. Under each store
// (mvcc/generation.go, mvcc/engine.go):
//
//	mvcc.rewriteCheckFS   verifies a blob file before Pebble rewrites it
//	Inventory          records the files that the database needs, and checks their sizes
//	mvcc.storeFS          fails the store if its directory is missing, and tracks its open files
//	mvcc.buildFS          defers the syncs in a directory that is under construction
//	bufferedfs            writes tables and blob files in large chunks
//
// Under the Raft log (multiraft/logstore/store.go):
//
//	logstore.failStopFS   ends the process after an error in the write-ahead log
//	logstore.notingFS     records the synced lengths of logs and manifests
//	bufferedfs            as above
//	Pebble's health check logs slow operations
//	retryfs.splitFS       selects the disk, if the write-ahead log has its own
//
// Both continue with NewRetrying, and end at the operating system:
//
//	retryfs.fullFS        decides whether a write waits for disk space or fails
//	Pebble's OnDiskFull   retries a write that found the disk full
//	retryfs.quotaFS       reports an exhausted quota as a full disk
//	retryfs.retryOpenFS   retries an open that found no free file descriptor
//	stallfs               detects a hung data disk, if the write-ahead log has its own
//
// The retries are at the bottom, so that the wrappers above them see only lasting errors.
// Dragonboat's own files use a different interface, and have one wrapper (multiraft/files.go).
//
// # MERGED internal disk bufferedfs
//
// Package bufferedfs buffers writes to Pebble's table and value files, and passes them to the
// operating system in large chunks.
//
// Pebble writes these files one block at a time, in two calls that are not page-aligned. The kernel
// spends three times as much time on that as on the same bytes in 256 KiB chunks.
//
// Written data is in the file once Sync, SyncData or Close has returned without an error. Pebble
// syncs such a file before reading it or listing it in a manifest, so nothing depends on data that
// is still buffered. Logs and manifests are not buffered.
//
// # MERGED internal disk inventory
//
// Package inventory detects that another program has deleted, moved, replaced or truncated the
// files of an open Pebble database. The database itself does not notice. Writes and syncs of an
// open file still succeed after the file has been deleted or moved, and the data is gone at the
// next start.
//
// The package keeps a list of the files that must exist. A file is added after the operation that
// creates it has returned, and is dropped before an operation that removes it begins. A check
// therefore never reports the database's own changes, and no file operation waits for a check.
// Errors that do not prove a loss, such as a lack of file descriptors, are not reported.
//
// A table or blob file that was overwritten with another one has valid checksums, and Pebble checks
// sizes only at startup. Every read of such a file therefore checks its size. A periodic check
// would be too late, because a compaction can copy the foreign data to a new file in the meantime.
//
// # MERGED internal disk retryfs
//
// Package retryfs is a file system wrapper for stores that must keep running when the disk is full
// or the process is out of file descriptors. An exhausted disk quota counts as a full disk.
//
// A store that cannot write its log or its manifest has to terminate the process. Such a write
// therefore blocks here while a callback frees up resources, and is then retried. To the store, a
// full disk looks like a slow disk. Compaction can be postponed, so it gets the real error after
// one attempt to free space, and releases what it had written.
//
// It must never hide any other error, and never retry a failed sync.
//
// # MERGED internal disk stallfs
//
// Package stallfs detects a disk that has stopped completing writes. It must never delay or change
// an operation.
//
// Pebble's own health check starts a goroutine and a ticker for each open file, which a member with
// thousands of idle stores cannot afford.
package diskfs
