// Package disk groups the helpers that access files. It has no code of its own.
//
// # File system wrappers
//
// A file operation passes through these wrappers, from top to bottom. Under each store
// (mvcc/generation.go, mvcc/engine.go):
//
//	mvcc.rewriteCheckFS   verifies a blob file before Pebble rewrites it
//	inventory.Inventory          records the files that the database needs, and checks their sizes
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
// Both continue with retryfs.NewRetrying, and end at the operating system:
//
//	retryfs.fullFS        decides whether a write waits for disk space or fails
//	Pebble's OnDiskFull   retries a write that found the disk full
//	retryfs.quotaFS       reports an exhausted quota as a full disk
//	retryfs.retryOpenFS   retries an open that found no free file descriptor
//	stallfs               detects a hung data disk, if the write-ahead log has its own
//
// The retries are at the bottom, so that the wrappers above them see only lasting errors.
// Dragonboat's own files use a different interface, and have one wrapper (multiraft/files.go).
package disk
