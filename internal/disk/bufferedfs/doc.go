// Package bufferedfs buffers writes to Pebble's table and value files, and passes them to the
// operating system in large chunks.
//
// Pebble writes these files one block at a time, in two calls that are not page-aligned. The kernel
// spends three times as much time on that as on the same bytes in 256 KiB chunks.
//
// Written data is in the file once Sync, SyncData or Close has returned without an error. Pebble
// syncs such a file before reading it or listing it in a manifest, so nothing depends on data that
// is still buffered. Logs and manifests are not buffered.
package bufferedfs
