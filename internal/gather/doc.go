// Package gather hands Pebble's tables and files of values to the operating system in large pieces.
//
// Pebble writes them a block at a time, in two calls of which neither ends at a page. The kernel
// spends three times as much on that as on the same bytes in pieces of 256 KiB.
//
// What was written is in the file once Sync, SyncData or Close has returned without an error.
// Pebble syncs such a file before it reads it or names it in a manifest, so nothing counts on what
// is still gathered. Logs and manifests are passed through as they are.
package gather
