// Package inventory detects that another program has deleted, moved, replaced or truncated the
// files of an open Pebble database. The database itself does not notice: writes and syncs of an
// open file succeed after the file has lost its name, and the data is gone at the next start.
//
// A file is expected only after the operation that creates it has returned, and no longer once an
// operation that removes it has begun. A check therefore never reports the database's own changes,
// and no file operation waits for a check. Errors that prove no loss, such as a lack of file
// descriptors, are not reported.
package inventory
