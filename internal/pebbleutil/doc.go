// Package pebbleutil does what Pebble has no options for: it measures and frees memory that a
// database keeps but does not need, and removes deleted rows from a database's files
// ([EraseDeletedRows]).
//
// The spare memory is small for one database, but it adds up because a member has one database for
// each shard. [FreeSpareMemtable] and [CloseLogWriter] access Pebble's private fields, and free
// early what DB.Close would free later. If another version of Pebble changes those fields, the
// functions do nothing and their tests fail.
package pebbleutil
