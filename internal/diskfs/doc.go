// Package diskfs wraps Pebble's file system. Its wrappers buffer writes ([NewBuffered]), detect
// lost files ([Inventory]), wait for disk space and file descriptors ([NewRetrying]), and detect a
// hung disk ([StallFS]).
//
// # Order of the wrappers
//
// A file operation passes through these wrappers, from top to bottom. Under each store
// (mvcc/generation.go, mvcc/engine.go):
//
//	mvcc.rewriteCheckFS   verifies a blob file before Pebble rewrites it
//	Inventory             records the files that the database needs, and checks their sizes
//	mvcc.storeFS          fails the store if its directory is missing, and tracks its open files
//	mvcc.buildFS          defers the syncs in a directory that is under construction
//	bufferingFS           writes tables and blob files in large chunks
//
// Under the Raft log (multiraft/logstore/store.go):
//
//	logstore.failStopFS   ends the process after an error in the write-ahead log
//	logstore.notingFS     records the synced lengths of logs and manifests
//	bufferingFS           as above
//	Pebble's health check logs slow operations
//	splitFS               selects the disk, if the write-ahead log has its own
//
// Both continue with [NewRetrying], and end at the operating system:
//
//	fullFS                decides whether a write waits for disk space or fails
//	Pebble's OnDiskFull   retries a write that found the disk full
//	quotaFS               reports an exhausted quota as a full disk
//	retryOpenFS           retries an open that found no free file descriptor
//	StallFS               detects a hung data disk, if the write-ahead log has its own
//
// The retries are at the bottom, so that the wrappers above them see only lasting errors.
// Dragonboat's own files use a different interface, and have one wrapper (multiraft/files.go).
package diskfs
