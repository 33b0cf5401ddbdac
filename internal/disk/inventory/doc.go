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
package inventory
